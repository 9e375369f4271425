package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"quorate.test/server/tests/rig"
)

const (
	servicePut, serviceGet = "/bench.KV/Put", "/bench.KV/Get"
	pathKey                = "quorate-path"

	manyCallers   = 64
	keysPerCaller = 100
	valueSize     = 1024
	retryPause    = 2 * time.Millisecond
	// steadyWrites must succeed before and after a fault.
	steadyWrites = 50
)

type client struct {
	connection *grpc.ClientConn
	put, get   string
	timeout    time.Duration
	writes     *atomic.Int64 // acknowledged ones
}

func (l *lab) connect(address, put, get string) client {
	// The default backoff would delay the first call to a restarted member.
	reconnect := backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1, MaxDelay: 100 * time.Millisecond}
	connection, err := grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: 10 * time.Second}),
		grpc.WithDefaultCallOptions(grpc.ForceCodec(rig.RawCodec{})))
	if l.ok(err) {
		context.AfterFunc(l.ctx, func() { _ = connection.Close() })
	}
	return client{connection, put, get, 10 * time.Second, new(atomic.Int64)}
}

func repositoryPath(repository int) string { return fmt.Sprint("r", repository) }
func key(caller, n int) []byte             { return fmt.Append(nil, "k", caller, "-", n%keysPerCaller) }

// payload is random each time, so that no log and no batch can compress it.
func payload() []byte {
	value := make([]byte, valueSize)
	rand.Read(value)
	return value
}

func (c client) call(ctx context.Context, method string, repository int, request []byte) (response []byte, err error) {
	ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(ctx, pathKey, repositoryPath(repository)), c.timeout)
	defer cancel()
	err = c.connection.Invoke(ctx, method, request, &response)
	return response, err
}

func (c client) write(ctx context.Context, repository int, key []byte) error {
	_, err := c.call(ctx, c.put, repository, pair(key, payload()))
	if err == nil {
		c.writes.Add(1)
	}
	return err
}

func (c client) read(ctx context.Context, repository int, key []byte) error {
	response, err := c.call(ctx, c.get, repository, rig.AppendField(nil, keyField, key))
	if err == nil && len(response) < valueSize {
		return fmt.Errorf("%s has no value", key)
	}
	return err
}

// failures counts failed calls, and logs the first.
type failures struct{ atomic.Int64 }

func (f *failures) record(err error) {
	if f.Add(1) == 1 {
		log.Print("  first failed call: ", err)
	}
	time.Sleep(retryPause)
}

type workload struct {
	name                  string
	callers, repositories int
	reads                 bool
}

// load returns the latencies of the calls that succeeded.
func (l *lab) load(c client, w workload, failed *failures) []time.Duration {
	latencies, end := make([][]time.Duration, w.callers), time.Now().Add(l.duration)
	var callers sync.WaitGroup
	for caller := range w.callers {
		callers.Go(func() {
			for n := 0; l.ctx.Err() == nil && time.Now().Before(end); n++ {
				repository := caller % w.repositories
				call, name, start := c.write, key(caller, n), time.Now()
				if w.reads {
					call, name = c.read, key(repository, 0)
				}
				if err := call(l.ctx, repository, name); err != nil {
					failed.record(err)
				} else {
					latencies[caller] = append(latencies[caller], time.Since(start))
				}
			}
		})
	}
	callers.Wait()
	return slices.Concat(latencies...)
}

// gap returns the longest time between two acknowledged writes of one caller around a fault.
func (l *lab) gap(c client, failed *failures, fault func()) time.Duration {
	return l.gapOf(func(n int) error { return c.write(l.ctx, 0, key(0, n)) }, steadyWrites, failed, fault)
}

// gapOf is like gap for any write, of which writesAround must succeed before and after the fault.
func (l *lab) gapOf(write func(n int) error, writesAround int64, failed *failures, fault func()) (longest time.Duration) {
	var acknowledged atomic.Int64
	var ended atomic.Bool
	var caller sync.WaitGroup
	caller.Go(func() {
		for n, last := 0, time.Now(); l.ctx.Err() == nil && !ended.Load(); n++ {
			if err := write(n); err != nil {
				failed.record(err)
				continue
			}
			if acknowledged.Add(1) > writesAround {
				longest = max(longest, time.Since(last))
			}
			last = time.Now()
		}
	})
	steady := func() {
		goal := acknowledged.Load() + writesAround
		l.wait("writes succeed", func() bool { return acknowledged.Load() >= goal })
	}
	steady()
	fault()
	steady()
	ended.Store(true)
	caller.Wait()
	return longest
}

// The fields of etcd's PutRequest and RangeRequest, which the service uses too.
const keyField, valueField = 1, 2

func pair(key, value []byte) []byte {
	return rig.AppendField(rig.AppendField(nil, keyField, key), valueField, value)
}
