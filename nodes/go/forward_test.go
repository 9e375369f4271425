package quorate

import (
	"context"
	"errors"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	pb "quorate.test/node/blobs"
	"quorate.test/node/fencepb"
	"quorate.test/node/nodepb"
)

// syncAll waits until all replicas have applied a write.
func (s *blobServer) syncAll(t *testing.T, replicas ...*blobServer) {
	t.Helper()
	s.mustPut(t, "first", strconv.Itoa(1+len(replicas)), replicas...)
}

// putWithin writes a blob with a timeout, or with none if that is 0. It returns the storages that applied it.
func (s *blobServer) putWithin(timeout time.Duration, blob *pb.Blob, copies string, replicas ...*blobServer) (string, error) {
	ctx := context.WithoutCancel(s.under("1.1", copiesKey, copies, replicasKey, replicaList(replicas...)))
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer time.AfterFunc(2*time.Minute, cancel).Stop()
	if timeout > 0 {
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	var trailer metadata.MD
	_, err := pb.NewBlobsClient(s.conn).Put(ctx, blob, grpc.Trailer(&trailer))
	names := strings.Split(strings.Join(trailer[appliedKey], ""), ",")
	slices.Sort(names)
	return strings.Join(names, ","), err
}

// takes makes a write slow.
func takes(duration time.Duration) func(*pb.Blob) error {
	return func(*pb.Blob) error {
		time.Sleep(duration)
		return nil
	}
}

// blocks makes a write wait until a channel is closed.
func blocks(t *testing.T, released <-chan struct{}) func(*pb.Blob) error {
	return func(*pb.Blob) error {
		await(t, released)
		return nil
	}
}

func TestWaitsFollowTheWriteAndTheClientsDeadline(t *testing.T) {
	now, second := time.Now(), time.Second
	for _, row := range []struct{ taken, left, forNeeded, forOthers time.Duration }{
		{0, 0, 5 * time.Minute, second / 2},
		{2 * second, time.Hour, time.Hour, 5 * second / 2},
		{2 * second, second, 5 * second / 2, second / 2},
		{second, -second, 3 * second / 2, 3 * second / 2},
	} {
		timing := writeTiming{began: now.Add(-row.taken)}
		if row.left != 0 {
			timing.clientDeadline = now.Add(row.left)
		}
		expect(t, "for the replicas that are needed", timing.forNeeded(now), row.forNeeded)
		expect(t, "for the others", timing.forOthers(now), row.forOthers)
	}
}

func TestWriteOfSecondsSucceedsOnAllNodes(t *testing.T) {
	t.Parallel()
	g1, g2, g3 := start(t, "g1"), start(t, "g2"), start(t, "g3")
	g1.syncAll(t, g2, g3)
	// The replica that is needed takes longer than the primary, and the other one longer still.
	g1.beforePut, g2.beforePut, g3.beforePut = takes(time.Second), takes(3*time.Second), takes(4*time.Second)
	applied, err := g1.putWithin(0, &pb.Blob{Key: "a"}, "2", g2, g3)
	ok(t, err)
	expect(t, "applied", applied, "g1,g2,g3")
}

func TestMessageOf100MBIsForwardedAndCopied(t *testing.T) {
	large := grpc.MaxRecvMsgSize(math.MaxInt32)
	g1, g2, g3 := start(t, "g1", large), start(t, "g2", large), start(t, "g3")
	g1.syncAll(t, g2)
	applied, err := g1.putWithin(0, &pb.Blob{Key: "a", Data: make([]byte, 100<<20)}, "2", g2)
	ok(t, err)
	expect(t, "applied", applied, "g1,g2")
	request := &nodepb.CatchUpRequest{Source: &nodepb.Source{Storage: "g1", Target: g1.address}}
	_, err = nodepb.NewNodeClient(g3.conn).CatchUp(context.WithoutCancel(g1.under("1.1")), request)
	ok(t, err)
	expect(t, "bytes on the replicas", len(g2.contents()["a"])+len(g3.contents()["a"]), 200<<20)
}

func TestReplicaThatRefusesPingsIsNotSilent(t *testing.T) {
	t.Parallel()
	for _, code := range []codes.Code{codes.Unauthenticated, codes.Unavailable} {
		var pings atomic.Int32
		pinged := make(chan struct{})
		g1, g2 := start(t, "g1"), start(t, "g2", grpc.ChainUnaryInterceptor(
			func(ctx context.Context, request any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
				if info.FullMethod != fencepb.Fence_Report_FullMethodName {
					return handler(ctx, request)
				}
				if pings.Add(1) == 5 {
					close(pinged)
				}
				return nil, status.Error(code, "refused")
			}))
		g1.syncAll(t, g2)
		g2.beforePut = blocks(t, pinged)
		applied, err := g1.putWithin(within, &pb.Blob{Key: "a"}, "2", g2)
		ok(t, err)
		expect(t, "applied", applied, "g1,g2")
	}
}

func TestWriteStopsWaitingWhenTooFewReplicasAreLeft(t *testing.T) {
	g1, g2, g3 := start(t, "g1"), start(t, "g2"), start(t, "g3")
	g1.syncAll(t, g2, g3)
	g2.beforePut, g3.beforePut = func(*pb.Blob) error { return errors.New("the disk is full") }, blocks(t, nil)
	applied, err := g1.putWithin(within, &pb.Blob{Key: "a"}, "3", g2, g3)
	ok(t, err)
	expect(t, "applied", applied, "g1")
}

func TestLaggingReplicaGetsOneWriteAtATimeAndIsAwaitedAgainAfterItsResponse(t *testing.T) {
	g1, g2 := start(t, "g1"), start(t, "g2")
	g1.syncAll(t, g2)
	// Calls after the first do not end by themselves, so a write that waited for one would not be followed by the next in time.
	var calls atomic.Int32
	timeouts, release := make(chan time.Duration, 1), make(chan struct{})
	g1.beforeForward = func(ctx context.Context) (context.Context, []grpc.CallOption) {
		switch deadline, _ := ctx.Deadline(); calls.Add(1) {
		case 1:
			<-ctx.Done()
		case 2:
			timeouts <- time.Until(deadline)
			await(t, release)
		}
		return ctx, nil
	}
	put := func() string {
		applied, err := g1.putWithin(time.Minute, &pb.Blob{Key: "a"}, "1", g2)
		ok(t, err)
		return applied
	}
	eventually(t, "the lagging replica gets a write", func() bool { return put() == "g1" && calls.Load() == 2 })
	expect(t, "its timeout is the grace", receive(t, "its timeout", timeouts) < within, true)
	for range 5 {
		put()
	}
	expect(t, "calls while one is in progress", calls.Load(), 2)
	close(release)
	eventually(t, "a supervisor's copy brings it back", func() bool { return g2.copyFrom(g1, g1, "1.1") == nil && put() == "g1,g2" })
}

func TestServerEndsAlthoughAWriteWaitsForAReplica(t *testing.T) {
	t.Parallel()
	g1, g2 := start(t, "g1"), start(t, "g2")
	g1.syncAll(t, g2)
	begun, stopped := make(chan struct{}), make(chan struct{})
	g2.beforePut = func(*pb.Blob) error {
		close(begun)
		await(t, nil)
		return nil
	}
	go func() { _, _ = g1.putWithin(0, &pb.Blob{Key: "a"}, "2", g2) }()
	receive(t, "the write has reached the replica", begun)
	go func() {
		g1.stop()
		close(stopped)
	}()
	receive(t, "the server ends", stopped)
}
