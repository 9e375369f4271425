package quorate

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"quorate.test/node/nodepb"
)

const (
	catchUpWithin = time.Second            // for enough replicas to catch up before a write
	othersWithin  = 200 * time.Millisecond // for the other replicas after enough have caught up
)

// Reconcile is a write that changes nothing, and before which all replicas catch up.
func (s *nodeService) Reconcile(ctx context.Context, _ *nodepb.ReconcileRequest) (*nodepb.ReconcileReply, error) {
	c, err := callOf(ctx)
	if err != nil {
		return nil, err
	}
	n, r := s.node, c.state
	ctx = context.WithoutCancel(ctx)
	if err := n.lockAsPrimary(ctx, c); err != nil {
		return nil, err
	}
	defer r.writeLock.unlock()
	r.inSync = nil
	if err := n.catchUpReplicas(ctx, c); err != nil {
		return nil, err
	}
	return &nodepb.ReconcileReply{}, n.reportApplied(ctx, r.inSync)
}

// outOfSync returns the replicas of a write that must catch up before they can apply it. The caller holds the write lock.
func (c *call) outOfSync() []replica {
	return slices.DeleteFunc(slices.Clone(c.replicas), func(to replica) bool { return slices.Contains(c.state.inSync, to.name) })
}

// readyNodes returns how many nodes can apply a write, the primary included. The caller holds the write lock.
func (c *call) readyNodes() int { return 1 + len(c.replicas) - len(c.outOfSync()) }

// catchUpReplicas asks the replicas that are out of sync to catch up from this node, and refuses the write if too few do. The caller
// holds the write lock, so the data stays as it is.
func (n *Node) catchUpReplicas(ctx context.Context, c *call) error {
	r, asked, why := c.state, c.outOfSync(), "no other node is healthy"
	if c.primaryAddress == "" && len(asked) > 0 {
		asked, why = nil, "the router does not name "+n.name+" as a source to catch up from"
	}
	request := &nodepb.CatchUpRequest{
		Repository: &nodepb.Repository{Path: c.path},
		Source:     &nodepb.Source{Storage: n.name, Target: c.primaryAddress, Tls: n.usesTLS()},
	}
	ctx, cancel := context.WithTimeout(n.outgoing(ctx, c, c.gitalySignature()), catchUpWithin+othersWithin)
	defer cancel()
	timeout := time.AfterFunc(catchUpWithin, cancel)
	defer timeout.Stop()
	answers := n.peers.callAll(ctx, asked, func(ctx context.Context, conn *grpc.ClientConn) error {
		_, err := nodepb.NewNodeClient(conn).CatchUp(ctx, request)
		return err
	})
	hasEnough := false
	for range asked {
		if !hasEnough && c.readyNodes() >= c.copies {
			// Else a replica that is only a little slower would miss the write, and be copied.
			hasEnough = true
			timeout.Reset(othersWithin)
		}
		switch answer := <-answers; {
		case answer.err == nil:
			r.inSync = append(r.inSync, answer.from)
			delete(r.lagging, answer.from)
		case ctx.Err() != nil:
			why = answer.from + " has not caught up within " + catchUpWithin.String()
		default:
			why = answer.from + ": " + status.Convert(answer.err).Message()
		}
	}
	if ready := c.readyNodes(); ready < c.copies {
		return n.refuse(tooFewReplicas, fmt.Sprintf("%d nodes must apply the write, but only %d can: %s", c.copies, ready, why))
	}
	return nil
}
