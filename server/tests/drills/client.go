package main

// The client of notes.proto. It never retries.

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/encoding/protowire"

	"quorate.test/server/tests/rig"
)

const (
	methods = "/notes.v1.Notes/"
	// The fields of Note, and the only one of Batch.
	idField, createdField, bodyField, notesField = 1, 2, 3, 1

	// A large note only takes up room.
	largeNoteBytes   = 20_000
	notesPerMegabyte = 1_000_000 / largeNoteBytes
)

type note struct {
	id        string
	createdMs uint64
	body      string
}

type client struct {
	routers []*grpc.ClientConn
	token   string
}

func (c *cluster) connect() client {
	connected := client{token: c.notesToken}
	for i := range supervisors {
		connected.routers = append(connected.routers, must(grpc.NewClient("passthrough:///"+c.host.Address(routerPort+i),
			grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy(), grpc.WithDisableRetry(),
			grpc.WithDefaultCallOptions(grpc.ForceCodec(rig.RawCodec{})))))
	}
	return connected
}

func (c client) context(tenant string) (context.Context, context.CancelFunc) {
	ctx := metadata.AppendToOutgoingContext(context.Background(), "x-tenant", tenant, "authorization", "Bearer "+c.token)
	return context.WithTimeout(ctx, 2*time.Minute)
}

// call uses the routers in turn, by the number of the call.
func (c client) call(number int, tenant, method string, request []byte) (response []byte, err error) {
	ctx, cancel := c.context(tenant)
	defer cancel()
	err = c.routers[number%len(c.routers)].Invoke(ctx, methods+method, request, &response)
	return response, err
}

func (c client) insert(number int, tenant, body string) (note, error) {
	response, err := c.call(number, tenant, "Insert", rig.AppendField(nil, bodyField, []byte(body)))
	createdMs, _ := protowire.ConsumeVarint(rig.Field(response, createdField))
	return note{string(rig.Field(response, idField)), createdMs, body}, err
}

func (c client) read(number int, tenant, id string) error {
	_, err := c.call(number, tenant, "GetNote", rig.AppendField(nil, idField, []byte(id)))
	return err
}

// upload sends large notes in one call. It calls beforeBatch, if given, with the number of each batch.
func (c client) upload(tenant string, batches, notesPerBatch int, beforeBatch func(int)) {
	ctx, cancel := c.context(tenant)
	defer cancel()
	stream := must(c.routers[0].NewStream(ctx, &grpc.StreamDesc{ClientStreams: true}, methods+"Upload"))
	body := make([]byte, largeNoteBytes)
	for number := range batches {
		if beforeBatch != nil {
			beforeBatch(number)
		}
		var batch []byte
		for range notesPerBatch {
			must(rand.Read(body))
			batch = rig.AppendField(batch, notesField, rig.AppendField(nil, bodyField, body))
		}
		// The response has the reason.
		if stream.SendMsg(batch) != nil {
			break
		}
	}
	check(stream.CloseSend())
	if err := stream.RecvMsg(new([]byte)); err != nil {
		fail("the upload to %s: %w", tenant, err)
	}
}

type call struct {
	end  time.Time
	took time.Duration
}

// A ledger records what concurrent writers have seen.
type ledger struct {
	numbers atomic.Int64

	mu       sync.Mutex
	notes    map[string][]note // acknowledged, by tenant
	calls    []call
	failures map[string]int // by text
}

func newLedger() *ledger { return &ledger{notes: map[string][]note{}, failures: map[string]int{}} }

func (l *ledger) nextNumber() int { return int(l.numbers.Add(1)) }

func (l *ledger) record(tenant string, written note, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err == nil {
		l.notes[tenant] = append(l.notes[tenant], written)
	} else {
		l.failures[fmt.Sprint(tenant, ": ", err)]++
	}
}

func (l *ledger) recordLatency(start time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.calls = append(l.calls, call{time.Now(), time.Since(start)})
}

func (l *ledger) acknowledged(tenant string) []note {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.notes[tenant])
}

// callsSince returns the calls that have ended after a time, in the order of their ends.
func (l *ledger) callsSince(start time.Time) []call {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(l.calls), func(c call) bool { return c.end.Before(start) })
}

// takeFailures reports each failed call once.
func (l *ledger) takeFailures() (err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for text, count := range l.failures {
		err = errors.Join(err, fmt.Errorf("%d calls failed, %s", count, text))
	}
	clear(l.failures)
	return err
}

type latencies struct {
	count           int
	median, longest time.Duration
}

func (l *ledger) latenciesSince(start time.Time) latencies {
	calls := l.callsSince(start)
	if len(calls) == 0 {
		return latencies{}
	}
	slices.SortFunc(calls, func(a, b call) int { return cmp.Compare(a.took, b.took) })
	return latencies{len(calls), calls[len(calls)/2].took, calls[len(calls)-1].took}
}

func (l latencies) String() string {
	return fmt.Sprintf("%d writes, median %d ms, longest %d ms", l.count, l.median.Milliseconds(), l.longest.Milliseconds())
}
