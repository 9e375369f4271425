package quorate

import (
	"context"
	"crypto/rand"
	"fmt"
	"math"
	"net/url"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const forwardWithin = 500 * time.Millisecond

// Write applies a write on this node and, if it is the primary, on the replicas. Call it once in the handler of each method that writes:
// the same handler serves the call on the primary and on the replicas.
//
// apply changes the data of this node, and returns when it is on disk. If it fails, it must have changed nothing. Write runs it while no
// other change of the repository's data runs. A replica that has the write already answers without it, with the zero value.
//
// forward makes the same call to a replica with the given context, which has the claim and a deadline. The connection adds the
// client's metadata, except keys that forward sets itself. forward runs for all replicas at once, and may still run for a slow one after
// Write has returned.
//
// apply is not run for a request stream that has broken off. If apply reads the stream itself, it must fail when Recv does: otherwise
// Write fails and forwards nothing, but what apply has stored stays on this node, and replicas may copy it.
//
// A write that has begun runs to its end, even if ctx ends.
func Write[Reply any](
	ctx context.Context, node *Node,
	apply func(repository Repository) (Reply, error),
	forward func(ctx context.Context, replica *grpc.ClientConn) error,
) (reply Reply, err error) {
	c, err := callOf(ctx)
	if err != nil {
		return reply, err
	}
	run := func() (err error) {
		reply, err = apply(RepositoryOf(ctx))
		return err
	}
	if c.version != "" && c.kind != kindRead {
		err = node.writeAsReplica(ctx, c, run)
	} else {
		err = node.writeAsPrimary(ctx, c, run, forward)
	}
	return reply, err
}

// writeAsReplica applies a write that the primary has forwarded. It calls no other node, else two nodes could wait for each other.
func (n *Node) writeAsReplica(ctx context.Context, c *call, apply func() error) error {
	if c.primary == n.name {
		problem := n.name + " got a write that it forwarded to another node: check the nodes' addresses"
		return n.refuse(invalidMetadata, problem, "problem", problem)
	}
	r := c.state
	if err := n.lock(ctx, r.dataLock, c); err != nil {
		return err
	}
	defer r.dataLock.unlock()
	if r.version != c.version {
		if r.version == "" || r.version != c.after {
			return n.refuse(outdatedReplica, n.name+" has missed an earlier write, and must catch up first")
		}
		if err := n.change(c, c.version, apply); err != nil {
			return err
		}
	}
	r.adopted.Store(int64(c.epoch))
	return nil
}

// writeAsPrimary applies a write here and on the replicas. The trailer names those that have it.
func (n *Node) writeAsPrimary(ctx context.Context, c *call, apply func() error, forward func(context.Context, *grpc.ClientConn) error) error {
	// The client may give up from here on.
	ctx = context.WithoutCancel(ctx)
	if err := n.lockAsPrimary(ctx, c); err != nil {
		return err
	}
	r := c.state
	defer r.writeLock.unlock()
	if c.readyNodes() < c.copies {
		if err := n.catchUpReplicas(ctx, c); err != nil {
			return err
		}
	}
	after, version, err := n.applyAsPrimary(ctx, c, apply)
	if err != nil {
		return err
	}
	// The process may have been frozen.
	if err := n.accept(c.claim); err != nil {
		return afterEffect(err)
	}
	r.inSync = n.forward(n.outgoing(ctx, c, c.clientMetadata(), kindKey, kindWrite, afterKey, after, versionKey, version), c, forward)
	return n.reportApplied(ctx, r.inSync)
}

// lockAsPrimary takes the write lock, unless this node must refuse the write.
func (n *Node) lockAsPrimary(ctx context.Context, c *call) (err error) {
	if c.primary != n.name {
		return n.refuse(notPrimary, fmt.Sprintf("%s is not the primary of epoch %s, but %s is", n.name, c.epoch, c.primary))
	}
	if c.kind == kindRead || len(c.sent[copiesKey]) == 0 && c.primaryAddress != "" {
		// The router would not have the database acknowledge it, so it could be lost.
		return status.Error(codes.FailedPrecondition, "the router takes this method for a read: add it to `writes` in the table `router`")
	}
	r := c.state
	if err := n.lock(ctx, r.writeLock, c); err != nil {
		return err
	}
	defer func() {
		if err != nil {
			r.writeLock.unlock()
		}
	}()
	if n.isHeldAtLock(r) {
		return n.refuse(held, "writes to this repository are held back for a moment")
	}
	if r.inSyncUnder != c.epoch {
		// A copy under an earlier epoch, which ends now, must not replace the data afterwards.
		if err := n.lock(ctx, r.copyLock, c); err != nil {
			return err
		}
		r.copyLock.unlock()
		r.inSync, r.inSyncUnder = nil, c.epoch
	}
	return nil
}

// applyAsPrimary changes the data, and returns the versions before and after.
func (n *Node) applyAsPrimary(ctx context.Context, c *call, apply func() error) (after, version string, err error) {
	r := c.state
	if err := n.lock(ctx, r.dataLock, c); err != nil {
		return "", "", err
	}
	defer r.dataLock.unlock()
	defer func() {
		if r.version == "" {
			r.inSync = nil // The data may have changed in part.
		}
	}()
	after, version = r.ensureVersion(), rand.Text()
	return after, version, n.change(c, version, apply)
}

// reportApplied names this node and the given replicas in the trailer.
func (n *Node) reportApplied(ctx context.Context, replicas []string) error {
	applied := url.PathEscape(n.name)
	for _, name := range replicas {
		applied += "," + url.PathEscape(name)
	}
	return grpc.SetTrailer(ctx, metadata.Pairs(appliedKey, applied))
}

// forward sends a write to all replicas at once, and returns the names of those that applied it.
func (n *Node) forward(ctx context.Context, c *call, forward func(context.Context, *grpc.ClientConn) error) (applied []string) {
	send := func(conn *grpc.ClientConn) error {
		ctx, cancel := context.WithTimeout(ctx, forwardWithin)
		defer cancel()
		return forward(ctx, conn)
	}
	silent := &c.state.silent
	var awaited []replica
	for _, to := range c.replicas {
		if _, isSilent := silent.Load(to.name); !isSilent {
			awaited = append(awaited, to)
		} else if silent.CompareAndSwap(to.name, false, true) {
			go func() {
				switch answer := <-n.callAll([]replica{to}, send); status.Code(answer.err) {
				case codes.DeadlineExceeded, codes.Unavailable:
					silent.CompareAndSwap(to.name, true, false)
				default:
					silent.Delete(to.name)
				}
			}()
		}
	}
	answers := n.callAll(awaited, send)
	for range awaited {
		switch answer := <-answers; status.Code(answer.err) {
		case codes.OK:
			applied = append(applied, answer.from)
		case codes.DeadlineExceeded:
			silent.Store(answer.from, false)
		}
	}
	return applied
}

// An answer is how a call to a replica ended.
type answer struct {
	from string
	err  error
}

// callAll calls replicas at once, each with a connection to it.
func (n *Node) callAll(replicas []replica, call func(*grpc.ClientConn) error) <-chan answer {
	answers := make(chan answer, len(replicas))
	for _, to := range replicas {
		go func() {
			conn, err := n.connection(to.target)
			if err == nil {
				err = call(conn)
			}
			answers <- answer{to.name, err}
		}()
	}
	return answers
}

// connection returns the connection to another node. gRPC closes it after half an hour without calls, and opens it again with the next one.
func (n *Node) connection(target string) (*grpc.ClientConn, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if known := n.connections[target]; known != nil {
		return known, nil
	}
	conn, err := grpc.NewClient(target,
		grpc.WithTransportCredentials(n.options.Credentials),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: 800 * time.Millisecond},
			MinConnectTimeout: time.Second,
		}),
		// Otherwise a copy would wait forever for a source that has lost its power, or is frozen. Servers in other languages close the
		// connection if they get several pings while they prepare their first message, so these are rare.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 30 * time.Second, Timeout: 10 * time.Second}),
		grpc.WithDisableServiceConfig(),
		grpc.WithUnaryInterceptor(n.unaryToPeer), grpc.WithStreamInterceptor(n.streamToPeer),
		// The other node accepted the message, too.
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)),
	)
	if err != nil {
		return nil, fmt.Errorf("its address %q cannot be used: %w", target, err)
	}
	n.connections[target] = conn
	return conn, nil
}
