package main

// Faults of the service. The nemesis and the service signal each other by files beside the node's disk.

import (
	"context"
	"math/rand/v2"
	"os"
	"syscall"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate.test/server/tests/rig"
)

const (
	noDigest         = "no-digest"
	failsDigestOf    = "fails-digest-of-"
	isAmbiguous      = "is-ambiguous"
	holdsWrites      = "holds-writes"
	isHolding        = "is-holding"
	ignoresImports   = "ignores-imports"
	hasIgnoredImport = "has-ignored-import-of-"

	// grace is the time between SIGTERM and the end of the service's connections.
	grace = 50 * time.Millisecond
)

// ambiguous lists the statuses that say nothing about a write's effect.
var ambiguous = []codes.Code{
	codes.Canceled, codes.Unknown, codes.DeadlineExceeded, codes.ResourceExhausted, codes.Internal, codes.Unavailable, codes.DataLoss,
}

func (d disk) set(name string)   { must(os.WriteFile(string(d)+"."+name, nil, 0o600)) }
func (d disk) unset(name string) { must(os.RemoveAll(string(d) + "." + name)) }

func (d disk) isSet(name string) bool {
	_, err := os.Stat(string(d) + "." + name)
	return err == nil
}

// commit stores a write. During faults its result does not tell whether it has.
func (s *service) commit(ctx context.Context, path string, content []byte) error {
	switch {
	case s.isSet(holdsWrites):
		s.set(isHolding)
		<-s.stopping.Done()
		// Before or after the end of the connection.
		time.Sleep(rand.N(2 * grace))
		_ = s.store(context.Background(), path, content)
		return status.Error(codes.Unavailable, "the server shuts down")
	case s.isSet(isAmbiguous) && rand.N(20) == 0:
		if rand.N(4) > 0 {
			_ = s.store(ctx, path, content)
		}
		return status.Error(ambiguous[rand.N(len(ambiguous))], "as from the library")
	}
	return s.store(ctx, path, content)
}

func (n *nemesis) sendAmbiguousStatuses(w cast) (any, func()) {
	n.disk(w.node).set(isAmbiguous)
	return w.node, func() { n.disk(w.node).unset(isAmbiguous) }
}

func (n *nemesis) stopServiceDuringWrite(w cast) (any, func()) {
	d := n.disk(w.node)
	d.unset(isHolding)
	d.set(holdsWrites)
	// Other faults may keep all writes away.
	rig.Await(2*time.Second, func() bool { return d.isSet(isHolding) })
	d.unset(holdsWrites)
	return w.node, n.endService(w.node, syscall.SIGTERM)
}

// ignoreImports gives a node an empty disk, and a service whose imports succeed without an effect.
func (n *nemesis) ignoreImports(w cast) (any, func()) {
	d := n.disk(w.node)
	n.stop(w.node, syscall.SIGKILL)
	emptyDisk(d, w.random)
	d.set(ignoresImports)
	n.start(w.node)
	return w.node, func() {
		mustAwait(w.node+" imports", func() bool { return d.isSet(hasIgnoredImport + quiet) })
		d.unset(ignoresImports)
		n.mustRecover()
	}
}
