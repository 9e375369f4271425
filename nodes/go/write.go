package quorate

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/url"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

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
// A write that has got its turn runs to its end, even if ctx ends. It waits for the replicas that it needs until the deadline of ctx, or
// five minutes without one, and for the others half a second plus the time that it has taken.
func Write[Reply any](
	ctx context.Context, node *Node,
	apply func(repository Repository) (Reply, error),
	forward func(ctx context.Context, replica *grpc.ClientConn) error,
) (reply Reply, err error) {
	c, err := callOf(ctx)
	if err == nil {
		err = c.brokenOff()
	}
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
	if err == nil {
		c.hasWritten.Store(true)
	} else if c.hasWritten.Load() {
		err = afterEffect(err)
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
	clientDeadline, _ := ctx.Deadline()
	if err := n.lockAsPrimary(ctx, c); err != nil {
		return err
	}
	// The client may give up from here on.
	ctx = context.WithoutCancel(ctx)
	r := c.state
	defer r.writeLock.unlock()
	if c.readyNodes() < c.copies {
		if err := n.catchUpReplicas(ctx, c); err != nil {
			return err
		}
	}
	timing := writeTiming{began: time.Now(), clientDeadline: clientDeadline}
	after, version, err := n.applyAsPrimary(ctx, c, apply)
	if err != nil {
		return err
	}
	// The process may have been frozen.
	if err := n.accept(c.claim); err != nil {
		return afterEffect(err)
	}
	toReplicas := n.outgoing(ctx, c, c.clientMetadata(), kindKey, kindWrite, afterKey, after, versionKey, version)
	r.inSync = n.forward(toReplicas, c, timing, forward)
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
