package main

// The clients, and the history that they record. All times are from one monotonic clock.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const (
	// deadline is above the router's `hold`, so that its refusals arrive.
	deadline = 12 * time.Second
	// A round of calls to a repository begins at each tick, so that they overlap.
	tick = 100 * time.Millisecond
)

// Outcomes of a call.
const (
	ok        = "ok"
	rejected  = "rejected"  // by the service
	refused   = "refused"   // by the router, which promises that it had no effect
	abandoned = "abandoned" // an upload that its client has cancelled before the end
	unknown   = "unknown"
)

// An op is a call with all its attempts.
type op struct {
	Repository, Method string
	Values             []int // unique in the whole run
	Old                int
	Call, Return       time.Duration
	Routers            []string // one for each attempt
	Outcome            string
	Found              state
	Reason, Error      string

	metadata []string // further keys and values
	padding  int
	abandon  bool
	reply    reply
	isCutOff bool // a read stream that has lost its primary after its first message
}

func (o *op) isWrite() bool    { return len(o.Values) > 0 }
func (o *op) isAnswered() bool { return o.Outcome == ok || o.Outcome == rejected }
func (o *op) showsState() bool { return o.isAnswered() && !(o.isWrite() && o.Repository == quiet) }

func (o *op) String() string {
	result := fmt.Sprintf("%+v", o.Found)
	if !o.isAnswered() {
		result = fmt.Sprintf("%s %.200s", o.Reason, o.Error)
	}
	return fmt.Sprintf("%s to %s %s%v of %s at %v: %s %s", clock(o.Call), clock(o.Return), o.Method, o.Values, o.Repository, o.Routers, o.Outcome, result)
}

// exchange sends the requests and returns the responses.
func (o *op) exchange(ctx context.Context, conn *grpc.ClientConn) ([]reply, error) {
	call, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, methods+o.Method)
	if err != nil {
		return nil, err
	}
	values := o.Values
	if !o.isWrite() {
		values = []int{0}
	}
	for _, value := range values {
		// After EOF the status comes from the response.
		if err := send(call, request{value, o.Old, strings.Repeat("x", o.padding)}); err != nil && err != io.EOF {
			return nil, err
		}
		if o.Method == upload {
			time.Sleep(2 * time.Millisecond)
		}
	}
	if o.abandon {
		return nil, context.Canceled
	}
	_ = call.CloseSend()
	replies, err := receiveAll[reply](call)
	if err == nil && len(replies) == 0 {
		err = status.Error(codes.DataLoss, "OK without a response")
	}
	return replies, err
}

// attempt sends the call once, and sets its outcome.
func (o *op) attempt(ctx context.Context, conn *grpc.ClientConn, limit time.Duration) {
	ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(ctx, "quorate-path", o.Repository), limit)
	defer cancel()
	replies, err := o.exchange(ctx, conn)
	s, wasUnknown := status.Convert(err), o.Outcome == unknown
	o.Outcome, o.Reason, o.Error = unknown, s.Code().String(), s.Message()
	o.isCutOff = o.Method == list && len(replies) > 0 && s.Code() == codes.Unavailable
	found, isMismatch := strings.CutPrefix(s.Message(), mismatch)
	switch {
	case o.abandon:
		o.Outcome = abandoned
	case err == nil:
		var journal []int
		for _, one := range replies {
			journal = append(journal, one.Values...)
		}
		o.Outcome, o.Reason, o.reply = ok, "", replies[len(replies)-1]
		o.Found, o.reply.Values = o.reply.Found.with(journal...), journal
	case s.Code() == codes.Unavailable && conn.GetState() != connectivity.Ready:
		o.Reason = "RouterDown"
	case isMismatch && s.Code() == codes.FailedPrecondition && json.Unmarshal([]byte(found), &o.Found) == nil:
		o.Outcome, o.Reason, o.Error = rejected, "", ""
	}
	o.noteReason(s, wasUnknown)
}

// noteReason takes the reason from an error of the router.
func (o *op) noteReason(s *status.Status, wasUnknown bool) {
	for _, detail := range s.Details() {
		if info, is := detail.(*errdetails.ErrorInfo); is && info.Domain == "quorate" {
			// A refusal says nothing about earlier attempts.
			if o.Reason = info.Reason; (o.Reason == "NO_NODE" || o.Reason == "TOO_MANY_WAIT") && !wasUnknown {
				o.Outcome = refused
			}
		}
	}
}

// A view is what clients have last seen of a repository.
type view struct {
	state
	primary string
	written time.Duration // when the last acknowledged write began
	value   int           // the last value of that write
}

type clients struct {
	conns   map[string]*grpc.ClientConn
	values  atomic.Int64
	stopped atomic.Bool
	avoided atomic.Value // the router that a load balancer has taken out
	running sync.WaitGroup

	mu      sync.Mutex
	ops     []*op
	views   map[string]view
	history io.Writer
}

// startClients starts three clients for each repository and router: one reads, one writes with retries, and one writes without.
// Without `mayRetry` none retries, so that each failed attempt is a failed call.
func startClients(seed uint64, mayRetry bool, history io.Writer) *clients {
	c := &clients{conns: map[string]*grpc.ClientConn{}, views: map[string]view{}, history: history}
	for _, router := range supervisors {
		conn, err := grpc.NewClient("passthrough:///"+addressOf(router)+":"+routerPort,
			grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy(), grpc.WithDisableRetry(),
			grpc.WithConnectParams(grpc.ConnectParams{
				Backoff:           backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.5, MaxDelay: 300 * time.Millisecond},
				MinConnectTimeout: 5 * time.Second,
			}))
		must(err)
		c.conns[router] = conn
	}
	for r, path := range repositories {
		for i := range 3 * len(supervisors) {
			random := rand.New(rand.NewPCG(seed, uint64(100*(r+1)+i)))
			c.running.Go(func() {
				for !c.stopped.Load() {
					time.Sleep(tick - now()%tick + time.Duration(random.Int64N(int64(tick/2))))
					kind := i / len(supervisors)
					c.do(c.choose(path, kind == 0, random), i, mayRetry && kind == 1, random)
				}
			})
		}
	}
	return c
}

func (c *clients) choose(path string, isRead bool, random *rand.Rand) *op {
	o, values := &op{Repository: path}, 1
	switch dice := random.IntN(20); {
	case isRead && dice < 3:
		o.Method, values = list, 0
	case isRead:
		o.Method, values = get, 0
	// A swap that fails on one replica only would show its state, too.
	case dice < 8, dice < 17 && path == quiet:
		o.Method = appendTo
	case dice < 17:
		o.Method, o.Old = swap, c.view(path).Register
	default:
		// Sidecars store a request of more than 64 KiB as a file.
		o.Method, values, o.padding, o.abandon = upload, 3, random.IntN(30_000), random.IntN(4) == 0
	}
	for range values {
		o.Values = append(o.Values, int(c.values.Add(1)))
	}
	return o
}

// do makes a call and records it. With `retries` it has a request id, and is repeated at the next router, often while it still runs.
func (c *clients) do(o *op, router int, retries bool, random *rand.Rand) {
	limits := []time.Duration{deadline}
	if retries && !o.abandon {
		limits = []time.Duration{time.Second, 3 * time.Second, deadline}
		if random.IntN(4) == 0 {
			limits[0] = time.Duration(1+random.IntN(20)) * time.Millisecond
		}
	}
	o.Call = now()
	for i := 0; i < len(limits) && !o.isAnswered(); i++ {
		ctx := metadata.AppendToOutgoingContext(context.Background(), o.metadata...)
		avoided, _ := c.avoided.Load().(string)
		routers := except(supervisors, avoided)
		name := routers[(router+i)%len(routers)]
		if retries {
			ctx = metadata.AppendToOutgoingContext(ctx, "quorate-request-id", strconv.Itoa(o.Values[0]))
		}
		if i > 0 {
			ctx = metadata.AppendToOutgoingContext(ctx, "quorate-request-age", fmt.Sprint((now() - o.Call).Milliseconds()))
		}
		o.Routers = append(o.Routers, name)
		o.attempt(ctx, c.conns[name], limits[i])
	}
	o.Return = now()

	c.mu.Lock()
	defer c.mu.Unlock()
	v := c.views[o.Repository]
	if o.showsState() && o.Found.Length >= v.Length {
		v.state = o.Found
	}
	if o.Outcome == ok && o.isWrite() && o.Call > v.written {
		v.written, v.value = o.Call, o.Values[len(o.Values)-1]
	} else if o.Outcome == ok && slices.Contains(nodes, o.reply.Node) {
		v.primary = o.reply.Node
	}
	o.reply = reply{}
	c.ops, c.views[o.Repository] = append(c.ops, o), v
	fmt.Fprintln(c.history, o)
}

func (c *clients) view(path string) view {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.views[path]
}

// awaitWrites waits until each of the repositories has acknowledged a new write.
func (c *clients) awaitWrites(paths ...string) {
	began := now()
	for _, path := range paths {
		mustAwait(path+" takes a write", func() bool { return c.view(path).written > began })
	}
}

func (c *clients) newAppend(path string, metadata ...string) *op {
	return &op{Repository: path, Method: appendTo, Values: []int{int(c.values.Add(1))}, metadata: metadata}
}

// stop lets the calls in progress end.
func (c *clients) stop() {
	c.stopped.Store(true)
	c.running.Wait()
}

// finalRead writes through each router, which must all work again, and then reads the journal.
func (c *clients) finalRead(path string) ([]int, error) {
	var o *op
	for i, router := range supervisors {
		// A supervisor that was killed in the last round can take seconds to register, and opens its router only then.
		mustAwait(router+" has started", func() bool {
			c.conns[router].Connect()
			return c.conns[router].GetState() == connectivity.Ready
		})
		o = c.newAppend(path)
		c.do(o, i, false, nil)
		if o.Outcome != ok {
			return nil, fmt.Errorf("%s takes no write: %s", router, o)
		}
	}
	o = &op{Repository: path, Method: list, Routers: supervisors[:1], Call: now()}
	o.attempt(context.Background(), c.conns[supervisors[0]], deadline)
	o.Return = now()
	if o.Outcome != ok {
		return nil, errors.New(o.String())
	}
	c.ops = append(c.ops, o)
	return o.reply.Values, nil
}
