package quorate

import (
	"testing"
	"time"

	pb "quorate.test/node/blobs"
	"quorate.test/node/fencepb"
)

var (
	drainRequest  = &fencepb.HoldRequest{WritesForMs: new(uint32(2000)), Drain: true}
	writesRequest = &fencepb.HoldRequest{WritesForMs: new(uint32(2000))}
)

func (s *blobServer) hold(request *fencepb.HoldRequest) *fencepb.HoldReply {
	s.t.Helper()
	reply, err := fencepb.NewFenceClient(s.conn).Hold(s.under("1.1"), request)
	ok(s.t, err)
	return reply
}

// putLater starts a write under the first epoch.
func (s *blobServer) putLater(key string) <-chan error {
	ended := make(chan error, 1)
	go func() {
		_, err := s.put("1.1", key, "1", "1")
		ended <- err
	}()
	return ended
}

// awaitWrites waits for a number of running writes, and of held calls.
func (s *blobServer) awaitWrites(running, held int) {
	s.t.Helper()
	eventually(s.t, "the writes have arrived", func() bool {
		s.node.mu.Lock()
		defer s.node.mu.Unlock()
		r := s.node.repositories[7]
		return r != nil && r.writes == running && s.node.waiting == held
	})
}

func TestDrainLetsRunningWritesEndAndHoldsNewOnes(t *testing.T) {
	g1 := start(t, "g1")
	begun, release := make(chan struct{}, 3), make(chan struct{})
	g1.beforePut = func(*pb.Blob) error {
		begun <- struct{}{}
		await(t, release)
		return nil
	}
	first := g1.putLater("first")
	receive(t, "the first write is being applied", begun)
	second := g1.putLater("second")
	g1.awaitWrites(2, 0)
	reply := g1.hold(drainRequest)
	third := g1.putLater("third")
	g1.awaitWrites(2, 1)
	close(release)
	expect(t, "writes are held", reply.WritesHeld, true)
	expect(t, "idle time is 0", reply.WritesIdleMs != nil && *reply.WritesIdleMs == 0, true)
	ok(t, receive(t, "the first write", first))
	ok(t, receive(t, "the write that waited for the lock", second))
	// The held write does not count as running, and waits through renewals for longer than one hold lasts.
	began := time.Now()
	eventually(t, "writes have been idle for a second", func() bool {
		return g1.hold(drainRequest).GetWritesIdleMs() == 1000 && time.Since(began) > longestHold
	})
	expect(t, "number of blobs", len(g1.contents()), 2)
	g1.hold(&fencepb.HoldRequest{})
	ok(t, receive(t, "the held write", third))
}

func TestHoldForACopyNeitherReplacesNorEndsADrain(t *testing.T) {
	g1 := start(t, "g1")
	expect(t, "idle time without any write", g1.hold(drainRequest).GetWritesIdleMs(), 1000)
	for _, request := range []*fencepb.HoldRequest{writesRequest, {WritesForMs: new(uint32(0))}} {
		g1.hold(drainRequest)
		reply := g1.hold(request)
		expect(t, "confirmed, although writes may still run", reply.WritesHeld, false)
		expect(t, "has an idle time", reply.WritesIdleMs != nil, false)
		expect(t, "writes are held", g1.node.repositories[7].isHeld(true), true)
	}
	g1.hold(&fencepb.HoldRequest{WritesForMs: new(uint32(0)), Drain: true})
	expect(t, "writes are held after the drain", g1.node.repositories[7].isHeld(true), false)
}

func TestRenewedHoldGoesOnHoldingTheCallsThatWait(t *testing.T) {
	g1 := start(t, "g1")
	g1.hold(writesRequest)
	written := g1.putLater("a")
	g1.awaitWrites(0, 1)
	for range 20 {
		g1.hold(writesRequest)
	}
	g1.hold(&fencepb.HoldRequest{})
	ok(t, receive(t, "the write", written))
}
