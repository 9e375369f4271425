package quorate

import (
	"context"
	"time"

	"quorate.test/node/fencepb"
)

const (
	longestHold    = 2 * time.Second
	longestHeld    = 10 * time.Second      // for a call while its hold is renewed; then it is refused, and the router retries it
	longestIdle    = time.Second           // that a drain reports
	callsEndWithin = 50 * time.Millisecond // for calls in progress before a hold is confirmed
	maxWaiting     = 1000                  // calls; further ones are refused
)

// A holdKind says which calls a hold keeps back. A hold neither replaces nor ends one of a higher kind.
type holdKind int

const (
	holdNone   holdKind = iota
	holdWrites          // writes that have not taken the write lock, while a replica is copied from this node
	holdDrain           // writes that have not passed the fence, before the primary is moved
	holdAll             // all calls, while the primary is moved
)

// A hold keeps calls back until its context ends.
type hold struct {
	context.Context
	kind holdKind
}

// holdKind returns the kind of the hold that is in effect. The caller holds Node.mu.
func (r *repository) holdKind() holdKind {
	if r.hold != nil && r.hold.Err() == nil {
		return r.hold.kind
	}
	return holdNone
}

// isHeld tells whether a new call of the repository is held back. The caller holds Node.mu.
func (r *repository) isHeld(isWrite bool) bool {
	kind := r.holdKind()
	return kind == holdAll || isWrite && kind != holdNone
}

// isHeldAtLock tells whether a write that has passed the fence must be refused when it gets the write lock.
func (n *Node) isHeldAtLock(r *repository) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return r.isHeld(true) && r.holdKind() != holdDrain
}

// begin counts a call as in progress until end is called. A call that is held back waits for the end of the hold.
func (n *Node) begin(ctx context.Context, c *call, isWrite bool) (end func(), err error) {
	r := c.state
	n.mu.Lock()
	defer n.mu.Unlock()
	if r.isHeld(isWrite) && n.waiting < maxWaiting {
		ctx, cancel := context.WithTimeout(ctx, longestHeld)
		defer cancel()
		for r.isHeld(isWrite) && ctx.Err() == nil {
			ended := r.hold.Done()
			n.waiting++
			n.mu.Unlock()
			select {
			case <-ended:
			case <-ctx.Done():
			}
			err := n.accept(c.claim)
			n.mu.Lock()
			n.waiting--
			if err != nil {
				return nil, err
			}
		}
	}
	if r.isHeld(isWrite) {
		return nil, n.refuse(held, "calls of this repository are held back for a moment")
	}
	inProgress := &r.reads
	if isWrite {
		inProgress = &r.writes
	}
	*inProgress++
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		*inProgress--
		if isWrite {
			r.lastWrite = time.Now()
		}
	}, nil
}

// Hold begins a hold, or ends it if it lasts no time. It responds when the calls in progress have ended.
func (s *fenceService) Hold(ctx context.Context, request *fencepb.HoldRequest) (*fencepb.HoldReply, error) {
	c, err := callOf(ctx)
	if err != nil {
		return nil, err
	}
	n, r, kind := s.node, c.state, holdAll
	if request.WritesForMs != nil {
		if kind = holdWrites; request.Drain {
			kind = holdDrain
		}
	}
	lasting := time.Duration(max(request.ForMs, request.GetWritesForMs())) * time.Millisecond
	reply := &fencepb.HoldReply{}
	if hold := n.replaceHold(c, kind, min(lasting, longestHold)); hold != nil {
		n.awaitCalls(r, hold)
		reply.WritesHeld = kind != holdAll && lasting > 0
	}
	if kind == holdDrain {
		reply.WritesIdleMs = new(uint32(n.writesIdle(r).Milliseconds()))
	}
	return reply, nil
}

// replaceHold returns the new hold, or nil if there is a later epoch or a hold of a higher kind.
func (n *Node) replaceHold(c *call, kind holdKind, lasting time.Duration) *hold {
	n.mu.Lock()
	defer n.mu.Unlock()
	r, next := c.state, &hold{kind: kind}
	if r.known != c.claim || r.holdKind() > kind {
		return nil
	}
	r.endHold()
	next.Context, r.endHold = context.WithTimeout(n.stopping, lasting)
	r.hold = next
	return next
}

// awaitCalls waits briefly for the end of the calls that passed the fence before a hold.
func (n *Node) awaitCalls(r *repository, hold *hold) {
	for until := time.Now().Add(callsEndWithin); hold.Err() == nil && time.Now().Before(until); time.Sleep(time.Millisecond) {
		n.mu.Lock()
		haveEnded := r.writes == 0 && (hold.kind != holdAll || r.reads == 0)
		n.mu.Unlock()
		if haveEnded {
			return
		}
	}
}

// writesIdle returns the time since the last write of a repository ended, or 0 while one runs.
func (n *Node) writesIdle(r *repository) time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	if r.writes > 0 {
		return 0
	}
	return min(time.Since(r.lastWrite), longestIdle)
}
