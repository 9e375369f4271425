package quorate

import (
	"context"
	"maps"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	minGrace        = 500 * time.Millisecond // for replicas, in addition to the time that the write has taken
	defaultDeadline = 5 * time.Minute        // for the replicas that a write needs, if its client sets no deadline
)

// A writeTiming says how long a write waits for replicas.
type writeTiming struct {
	began          time.Time // when the primary began to apply it
	clientDeadline time.Time // zero without one
}

func (t writeTiming) grace(now time.Time) time.Duration { return minGrace + now.Sub(t.began) }

// forNeeded returns the timeout of the forwarded calls.
func (t writeTiming) forNeeded(now time.Time) time.Duration {
	if t.clientDeadline.IsZero() {
		return max(defaultDeadline, t.grace(now))
	}
	return max(t.clientDeadline.Sub(now), t.grace(now))
}

// forOthers returns the wait for the other replicas after enough have applied the write. It leaves time for the response, unless that
// is too late already.
func (t writeTiming) forOthers(now time.Time) time.Duration {
	if t.clientDeadline.After(now) {
		return min(t.grace(now), t.clientDeadline.Sub(now)/2)
	}
	return t.grace(now)
}

// A forwarded is the call that forwards one write to one replica.
type forwarded struct {
	to    string
	ended chan struct{}
	// Set before ended is closed.
	err          error
	isAbandoned  bool // cancelled or timed out
	hasResponded bool
}

func (f *forwarded) hasEnded() bool {
	select {
	case <-f.ended:
		return true
	default:
		return false
	}
}

// startForward starts a call, which is delivered to results when it has ended.
func (n *Node) startForward(
	ctx context.Context, to replica, timeout time.Duration, send func(context.Context, *grpc.ClientConn) error, results chan<- *forwarded,
) *forwarded {
	f := &forwarded{to: to.name, ended: make(chan struct{})}
	go func() {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		f.err = n.peers.call(ctx, to.target, silentReplicaAfter, send)
		result := status.Convert(f.err)
		f.isAbandoned = f.err != nil && (ctx.Err() != nil || f.err == errSilent || result.Code() == codes.DeadlineExceeded)
		// UNAVAILABLE without the details of a refusal is an error of the connection.
		f.hasResponded = !f.isAbandoned && (result.Code() != codes.Unavailable || len(result.Details()) > 0)
		close(f.ended)
		if results != nil {
			results <- f
		}
	}()
	return f
}

// forward sends a write to all replicas at once, and returns the names of those that applied it. The caller holds the write lock.
func (n *Node) forward(ctx context.Context, c *call, timing writeTiming, send func(context.Context, *grpc.ClientConn) error) (applied []string) {
	lagging, now := c.state.lagging, time.Now()
	awaiting, cancel := context.WithTimeout(ctx, timing.forNeeded(now))
	awaited, results := map[string]*forwarded{}, make(chan *forwarded, len(c.replicas))
	for _, to := range c.replicas {
		switch last := lagging[to.name]; {
		case last == nil || last.hasEnded() && last.hasResponded:
			delete(lagging, to.name)
			awaited[to.name] = n.startForward(awaiting, to, timing.forNeeded(now), send, results)
		case last.hasEnded():
			lagging[to.name] = n.startForward(ctx, to, timing.grace(now), send, nil)
		}
	}
	var others *time.Timer
	for len(awaited) > 0 && 1+len(applied)+len(awaited) >= c.copies && (awaiting.Err() == nil || len(results) > 0) {
		if others == nil && 1+len(applied) >= c.copies {
			others = time.AfterFunc(timing.forOthers(time.Now()), cancel)
			defer others.Stop()
		}
		select {
		case f := <-results:
			delete(awaited, f.to)
			if f.err == nil {
				applied = append(applied, f.to)
			} else if f.isAbandoned {
				lagging[f.to] = f
			}
		case <-awaiting.Done():
		}
	}
	if len(awaited) == 0 || awaiting.Err() != nil {
		cancel()
	} else {
		// Too few replicas are left. Each that still applies the write saves a copy.
		time.AfterFunc(timing.grace(time.Now()), cancel)
	}
	maps.Copy(lagging, awaited)
	return applied
}
