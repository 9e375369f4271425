package quorate

import (
	"context"
	"time"

	"google.golang.org/grpc/resolver"
)

// resolveInterval is the least time between two lookups of a name.
const resolveInterval = 500 * time.Millisecond

// promptDNS builds resolvers that look a name up again soon after a connection has failed. gRPC's DNS resolver waits 30 seconds, which can
// only be changed for the whole process. So each lookup gets a new one.
type promptDNS struct{}

func (promptDNS) Scheme() string { return "dns" }

func (promptDNS) Build(target resolver.Target, conn resolver.ClientConn, options resolver.BuildOptions) (resolver.Resolver, error) {
	ctx, cancel := context.WithCancel(context.Background())
	r := &promptResolver{ClientConn: conn, cancel: cancel, resolved: make(signal, 1), requested: make(signal, 1)}
	build := func() (resolver.Resolver, error) { return resolver.Get("dns").Build(target, r, options) }
	lookup, err := build()
	if err != nil {
		cancel()
		return nil, err
	}
	go func() {
		for err == nil {
			// A slow lookup is not interrupted.
			isRequested := r.resolved.await(ctx) && sleep(ctx, resolveInterval) && r.requested.await(ctx)
			lookup.Close()
			if !isRequested {
				return
			}
			r.resolved.clear()
			lookup, err = build()
		}
		conn.ReportError(err)
	}()
	return r, nil
}

// A promptResolver stands between a connection and gRPC's DNS resolver.
type promptResolver struct {
	resolver.ClientConn
	cancel              context.CancelFunc
	resolved, requested signal
}

func (r *promptResolver) ResolveNow(resolver.ResolveNowOptions) { r.requested.set() }

func (r *promptResolver) Close() { r.cancel() }

func (r *promptResolver) UpdateState(state resolver.State) error {
	err := r.ClientConn.UpdateState(state)
	if err != nil {
		r.requested.set() // The name has no address.
	}
	r.resolved.set()
	return err
}

func (r *promptResolver) ReportError(err error) {
	r.ClientConn.ReportError(err)
	r.requested.set()
	r.resolved.set()
}

// A signal remembers one event until it is awaited.
type signal chan struct{}

func (s signal) set() {
	select {
	case s <- struct{}{}:
	default:
	}
}

func (s signal) clear() {
	select {
	case <-s:
	default:
	}
}

// await returns false if ctx ends first.
func (s signal) await(ctx context.Context) bool {
	select {
	case <-s:
		return true
	case <-ctx.Done():
		return false
	}
}

// sleep returns false if ctx ends first.
func sleep(ctx context.Context, duration time.Duration) bool {
	select {
	case <-time.After(duration):
		return true
	case <-ctx.Done():
		return false
	}
}
