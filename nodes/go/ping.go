package quorate

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"quorate.test/node/fencepb"
)

const (
	pingInterval       = 500 * time.Millisecond  // from the start of a call to the first ping, and from the end of one ping to the next
	silentReplicaAfter = 1500 * time.Millisecond // without a response; also when the kept connections are replaced
	silentSourceAfter  = 10 * time.Second        // without a response during a copy
)

// awaitSilence pings a node until ctx ends, or until the node has not responded for the given time. Then it returns true. All calls to a
// node share its pings.
func (ps *peers) awaitSilence(ctx context.Context, p *peer, silentAfter time.Duration) (isSilent bool) {
	ps.mu.Lock()
	p.watchers++
	if !p.isPinging {
		p.isPinging = true
		sent, _ := metadata.FromOutgoingContext(ctx)
		go ps.keepPinging(metadata.NewOutgoingContext(context.Background(), metadata.MD{tokenKey: sent[tokenKey]}), p)
	}
	ps.mu.Unlock()
	defer func() {
		ps.mu.Lock()
		defer ps.mu.Unlock()
		p.watchers--
	}()
	for {
		left := silentAfter - ps.silentFor(p)
		if left <= 0 {
			ps.replace(p)
			return true
		}
		select {
		case <-ctx.Done():
			return false
		case <-time.After(left):
		}
	}
}

func (ps *peers) silentFor(p *peer) time.Duration {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if p.unansweredSince.IsZero() {
		return 0
	}
	return time.Since(p.unansweredSince)
}

// keepPinging pings a node until it has responded and no call needs pings, or until its connections are closed.
func (ps *peers) keepPinging(ctx context.Context, p *peer) {
	for isNeeded := true; isNeeded; {
		ps.mu.Lock()
		if p.unansweredSince.IsZero() {
			p.unansweredSince = time.Now()
		}
		replacement := time.AfterFunc(silentReplicaAfter-time.Since(p.unansweredSince), func() { ps.replace(p) })
		ps.mu.Unlock()
		hasResponded := ping(ctx, p.pings)
		replacement.Stop()
		if hasResponded {
			ps.mu.Lock()
			p.unansweredSince = time.Time{}
			ps.mu.Unlock()
		}
		time.Sleep(pingInterval)
		ps.mu.Lock()
		isNeeded = ps.open[p] && (p.watchers > 0 || !hasResponded)
		p.isPinging = isNeeded
		ps.mu.Unlock()
	}
}

// ping tells whether a node responds. An error that comes from the node is a response: unlike one of the connection, it has metadata.
func ping(ctx context.Context, conn *grpc.ClientConn) bool {
	// No deadline: the gRPC library of a hung node would report its expiry, which looks like a response.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer time.AfterFunc(silentSourceAfter, cancel).Stop()
	var header, trailer metadata.MD
	_, err := fencepb.NewFenceClient(conn).Report(ctx, &fencepb.ReportRequest{}, grpc.WaitForReady(true), grpc.Header(&header), grpc.Trailer(&trailer))
	return err == nil || len(header)+len(trailer) > 0
}
