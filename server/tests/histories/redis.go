package main

// Redis with go-redis. Each list is a journal of unique values, so it shows a command that was lost or applied twice.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"

	goredis "github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"

	"quorate.test/server/tests/rig"
)

const redisClientsPerRouter = 3

type redis struct {
	progress
	pace
	calls   atomic.Int64
	stopped atomic.Bool
	running sync.WaitGroup

	mu   sync.Mutex
	file io.Writer
	ops  map[string][]*op // by key
}

func (*redis) command(directory string) []string {
	// It rewrites its append-only file within a short run.
	return append(rig.RedisCommand(directory, "{port}"), "--auto-aof-rewrite-min-size", "8kb")
}

func (*redis) sidecarFlags() []string { return []string{"--tcp", "--ready", rig.RedisReady} }

func (*redis) listeners(router string) []rig.Listener {
	return []rig.Listener{{Listen: listenerAt(router, tcpPort)}}
}

func (*redis) callsMin() tally { return tally{writes: 30, reads: 30} }

// connectToRedis returns a client without retries, which would apply commands twice. With protocol 3 it would report resets as EOF.
func connectToRedis(router string) *goredis.Client {
	return goredis.NewClient(&goredis.Options{Addr: listenerAt(router, tcpPort), Protocol: 2, MaxRetries: -1, ReadTimeout: deadline})
}

func (r *redis) start() {
	logging.Disable()
	r.file = create("history.txt")
	r.ops = map[string][]*op{}
	for i, router := range slices.Repeat(supervisors, redisClientsPerRouter) {
		random := rand.New(rand.NewPCG(*seed, uint64(i+1)))
		r.running.Go(func() {
			client := connectToRedis(router)
			defer client.Close()
			for ; !r.stopped.Load(); r.pause(random) {
				r.call(client, router, random)
			}
		})
	}
}

// exchangeWithRedis reads a list, and returns it. A write appends its value in the same transaction.
func (o *op) exchangeWithRedis(client *goredis.Client) (journal []int, err error) {
	ctx := context.Background()
	var list *goredis.StringSliceCmd
	if o.isWrite() {
		transaction := client.TxPipeline()
		list = transaction.LRange(ctx, o.Repository, 0, -1)
		transaction.RPush(ctx, o.Repository, o.Values[0])
		_, err = transaction.Exec(ctx)
	} else {
		list = client.LRange(ctx, o.Repository, 0, -1)
		err = list.Err()
	}
	if err != nil {
		return nil, err
	}
	must(list.ScanSlice(&journal))
	return journal, nil
}

func (r *redis) call(client *goredis.Client, router string, random *rand.Rand) {
	number := int(r.calls.Add(1))
	o := &op{Repository: fmt.Sprint("list/", number/callsPerKey), Method: get, Routers: []string{router}, Outcome: ok}
	if random.IntN(2) == 0 {
		o.Method = put
		o.Values = []int{number}
	}
	o.Call = now()
	journal, err := o.exchangeWithRedis(client)
	o.Return = now()
	o.Found = state{}.with(journal...)

	switch {
	case err != nil:
		o.Outcome = unknown
		o.Reason = rootCause(err).Error()
		o.Error = err.Error()
	case o.isWrite():
		r.note(acknowledgedWrites, o.Call)
		r.note(writesAt(router), o.Call)
	default:
		r.note(reads, o.Call)
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.ops[o.Repository] = append(r.ops[o.Repository], o)
	fmt.Fprintln(r.file, o)
}

func rootCause(err error) error {
	for errors.Unwrap(err) != nil {
		err = errors.Unwrap(err)
	}
	return err
}

func (r *redis) finish() []violation {
	found := r.demandEachRouter(reads)
	r.stopped.Store(true)
	r.running.Wait()

	client := connectToRedis(supervisors[0])
	defer client.Close()
	var all []*op
	for _, key := range slices.Sorted(maps.Keys(r.ops)) {
		final := &op{Repository: key, Method: get, Routers: supervisors[:1], Outcome: ok, Call: now()}
		journal, err := final.exchangeWithRedis(client)
		if err != nil {
			return append(found, violation{"not read back", err.Error()})
		}
		final.Return = now()
		final.Found = state{}.with(journal...)
		found = append(found, check(append(r.ops[key], final), journal)...)
		all = append(all, r.ops[key]...)
	}
	summarize(all)
	return found
}
