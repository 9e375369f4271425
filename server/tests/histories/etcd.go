package main

// One etcd member, and clientv3 at each router: registers, a lock, leases and a watch of all keys.

import (
	"context"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"quorate.test/server/tests/rig"
)

const (
	put = "Put"
	// Clients then go on to the next key, which bounds Porcupine's memory.
	callsPerKey = 500
	// In seconds. Each start of etcd extends all leases, so longer ones would never expire between faults.
	leaseTTL, sessionTTL = 2, 3

	registerPrefix, lockPrefix, leasePrefix, guardedKey = "register/", "lock", "lease/", "guarded"

	// Kinds of progress.
	reads, swaps, guardedWrites, renewals = "reads", "swaps", "writes under the lock", "renewals beyond the TTL"
)

type etcd struct {
	progress
	pace
	clients   map[string]*clientv3.Client // by router
	calls     atomic.Int64
	lastValue atomic.Int64
	stopped   atomic.Bool
	running   sync.WaitGroup
	file      io.Writer

	mu      sync.Mutex
	history etcdHistory
}

func (*etcd) command(directory string) []string {
	return []string{
		"etcd", "--data-dir", directory + "/etcd", "--listen-client-urls", "http://{listen}", "--advertise-client-urls", "http://{listen}",
		"--listen-peer-urls", "http://127.0.0.1:{port:peer}", "--logger", "zap", "--log-level", "error",
		// It starts quickly, and writes snapshot files within a short run.
		"--heartbeat-interval", "20", "--election-timeout", "100", "--snapshot-count", "500",
	}
}

func (e *etcd) start() {
	e.file = create("history.txt")
	e.clients = map[string]*clientv3.Client{}
	for _, router := range supervisors {
		client, err := clientv3.New(clientv3.Config{
			Endpoints: []string{addressOf(router) + ":" + routerPort}, Logger: zap.NewNop(), DialOptions: []grpc.DialOption{grpc.WithNoProxy()},
		})
		must(err)
		e.clients[router] = client
	}
	for i, router := range supervisors {
		e.watch(router)
		for j, step := range []func(context.Context, string, *rand.Rand){e.callRegister, e.callRegister, e.holdLock, e.holdLease} {
			random := rand.New(rand.NewPCG(*seed, uint64(100*(i+1)+j)))
			e.running.Go(func() {
				for ; !e.stopped.Load(); e.pause(random) {
					ctx, cancel := context.WithTimeout(context.Background(), deadline)
					step(ctx, router, random)
					cancel()
				}
			})
		}
	}
}

func (*etcd) callsMin() tally { return tally{writes: 30, reads: 30} }

func (e *etcd) record(edit func(*etcdHistory)) {
	e.mu.Lock()
	defer e.mu.Unlock()
	edit(&e.history)
}

func registerOf(pairs ...*mvccpb.KeyValue) state {
	if len(pairs) == 0 || pairs[0] == nil {
		return state{}
	}
	value, err := strconv.Atoi(string(pairs[0].Value))
	must(err)
	return state{Length: int(pairs[0].Version), Register: value}
}

// exchangeWithEtcd makes a call, and sets the state that it found.
func (o *op) exchangeWithEtcd(ctx context.Context, client *clientv3.Client) (revision int64, err error) {
	key := o.Repository
	switch o.Method {
	case get:
		response, err := client.Get(ctx, key)
		if err != nil {
			return 0, err
		}
		o.Found = registerOf(response.Kvs...)
		return response.Header.Revision, nil
	case put:
		response, err := client.Put(ctx, key, strconv.Itoa(o.Values[0]), clientv3.WithPrevKV())
		if err != nil {
			return 0, err
		}
		o.Found = registerOf(response.PrevKv)
		return response.Header.Revision, nil
	}
	response, err := client.Txn(ctx).If(clientv3.Compare(clientv3.Value(key), "=", strconv.Itoa(o.Old))).
		Then(clientv3.OpGet(key), clientv3.OpPut(key, strconv.Itoa(o.Values[0]))).Else(clientv3.OpGet(key)).Commit()
	if err != nil {
		return 0, err
	}
	if !response.Succeeded {
		o.Outcome = rejected
	}
	o.Found = registerOf(response.Responses[0].GetResponseRange().Kvs...)
	return response.Header.Revision, nil
}

func (e *etcd) callRegister(ctx context.Context, router string, random *rand.Rand) {
	number := e.calls.Add(1)
	o := &op{Repository: fmt.Sprint(registerPrefix, number/callsPerKey), Routers: []string{router}, Outcome: ok}
	if o.Method = []string{get, put, swap}[random.IntN(3)]; o.Method != get {
		o.Values = []int{int(number)}
		// To etcd a missing key equals no value, not even 0.
		o.Old = max(int(e.lastValue.Load()), 1)
	}
	o.Call = now()
	revision, err := o.exchangeWithEtcd(ctx, e.clients[router])
	o.Return = now()

	if err != nil {
		s, isStatus := status.FromError(err)
		if !isStatus {
			s = status.FromContextError(err)
		}
		o.Outcome, o.Reason, o.Error = unknown, s.Code().String(), s.Message()
		o.noteReason(s, false)
	} else if o.Outcome == ok {
		e.note(map[string]string{get: reads, put: acknowledgedWrites, swap: swaps}[o.Method], o.Call)
		if o.isWrite() {
			e.lastValue.Store(number)
		}
	}
	e.record(func(h *etcdHistory) { h.calls = append(h.calls, etcdCall{o, revision}) })
	fmt.Fprintln(e.file, o, "revision", revision)
}

// holdLock takes the lock and writes under it. Some holders then vanish, and leave the lock to their lease.
func (e *etcd) holdLock(ctx context.Context, router string, random *rand.Rand) {
	client := e.clients[router]
	session, err := concurrency.NewSession(client, concurrency.WithTTL(sessionTTL), concurrency.WithContext(ctx))
	if err != nil {
		return
	}
	if random.IntN(20) == 0 {
		defer session.Orphan()
	} else {
		defer session.Close()
	}
	mutex := concurrency.NewMutex(session, lockPrefix)
	if mutex.Lock(ctx) != nil {
		return
	}
	claim := func(revision int64) {
		e.record(func(h *etcdHistory) { h.claims = append(h.claims, lockClaim{mutex.Key(), revision}) })
		fmt.Fprintln(e.file, clock(now()), mutex.Key(), "holds the lock at revision", revision)
	}
	claim(mutex.Header().Revision)
	for range 2 {
		e.pause(random)
		began := now()
		response, err := client.Txn(ctx).If(mutex.IsOwner()).Then(clientv3.OpPut(guardedKey, mutex.Key())).Commit()
		if err == nil && response.Succeeded {
			claim(response.Header.Revision)
			e.note(guardedWrites, began)
		}
	}
}

// holdLease renews a key's lease for a while, and lets it expire. It drives the stream itself, to know when each renewal was sent.
func (e *etcd) holdLease(ctx context.Context, router string, _ *rand.Rand) {
	const ttl = leaseTTL * time.Second
	client := e.clients[router]
	asked := now()
	lease, err := client.Grant(ctx, leaseTTL)
	if err != nil {
		return
	}
	granted := now()
	key := fmt.Sprint(leasePrefix, lease.ID)
	if _, err := client.Put(ctx, key, "", clientv3.WithLease(lease.ID)); err != nil {
		return
	}
	promise := leasePromise{key, asked + ttl}
	defer e.record(func(h *etcdHistory) { h.leases = append(h.leases, promise) })

	var stream etcdserverpb.Lease_LeaseKeepAliveClient
	for ; ctx.Err() == nil && !e.stopped.Load(); time.Sleep(ttl / 4) {
		if stream == nil {
			if stream, err = clientv3.RetryLeaseClient(client).LeaseKeepAlive(ctx); err != nil {
				continue
			}
		}
		sent := now()
		// Recv has the error.
		_ = stream.Send(&etcdserverpb.LeaseKeepAliveRequest{ID: int64(lease.ID)})
		if response, err := stream.Recv(); err != nil {
			stream = nil
		} else if response.TTL <= 0 {
			return
		} else if promise.until = sent + ttl; sent > granted+ttl {
			e.note(renewals, sent)
		}
	}
}

// watch follows all keys from the first revision. Resuming is left to clientv3.
func (e *etcd) watch(router string) *watched {
	w := &watched{router: router}
	e.record(func(h *etcdHistory) { h.watches = append(h.watches, w) })
	go func() {
		ending := io.EOF
		for response := range e.clients[router].Watch(context.Background(), "", clientv3.WithPrefix(), clientv3.WithRev(1)) {
			if response.Err() != nil {
				ending = response.Err()
			}
			e.record(func(*etcdHistory) {
				for _, event := range response.Events {
					w.changes = append(w.changes, change{event.Kv.ModRevision, string(event.Kv.Key), string(event.Kv.Value), event.Type == clientv3.EventTypeDelete})
					w.received = append(w.received, now())
				}
			})
		}
		e.record(func(*etcdHistory) { w.ending = fmt.Errorf("%s: %w", clock(now()), ending) })
	}()
	return w
}

// awaitExpiry waits until no key has a lease, and returns the last revision. The check finds keys that are left.
func (e *etcd) awaitExpiry() (revision int64) {
	var err error
	rig.Await(patience, func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), deadline)
		defer cancel()
		var response *clientv3.GetResponse
		if response, err = e.clients[supervisors[0]].Get(ctx, "", clientv3.WithPrefix()); err != nil {
			return false
		}
		revision = response.Header.Revision
		return !slices.ContainsFunc(response.Kvs, func(pair *mvccpb.KeyValue) bool { return pair.Lease != 0 })
	})
	must(err)
	return revision
}

func (e *etcd) finish() []violation {
	found := e.demand(acknowledgedWrites, reads, swaps, guardedWrites, renewals)
	e.stopped.Store(true)
	e.running.Wait()
	revision := e.awaitExpiry()

	// Nothing is compacted, so a new watch reads the whole history from the files that have survived.
	final := e.watch(supervisors[0])
	rig.Await(patience, func() bool {
		e.mu.Lock()
		defer e.mu.Unlock()
		return !slices.ContainsFunc(e.history.watches, func(w *watched) bool { return w.ending == nil && w.revision() < revision })
	})
	for _, client := range e.clients {
		defer client.Close()
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if final.revision() < revision {
		must(fmt.Errorf("only %d of %d revisions could be read: %v", final.revision(), revision, final.ending))
	}

	var ops []*op
	for _, call := range e.history.calls {
		ops = append(ops, call.op)
	}
	summarize(ops)
	log.Printf("%d revisions, %d leases", revision, len(e.history.leases))
	return append(e.history.check(final.changes), found...)
}
