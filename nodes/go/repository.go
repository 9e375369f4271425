package quorate

import (
	"context"
	"crypto/rand"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

const (
	idleBeforeStored = time.Second      // without writes, after which a repository's version is stored
	lockWithin       = 10 * time.Second // for each lock
)

// A repository is the state of one repository on this node.
type repository struct {
	id int64

	// Guarded by Node.mu.
	known         claim     // with the highest epoch
	reads, writes int       // in progress
	lastWrite     time.Time // when it ended
	hold          *hold
	endHold       context.CancelFunc
	cancelCopy    context.CancelFunc

	// copyLock is held while the data is compared with another node's, and copied.
	copyLock   lock
	copyFailed time.Time

	// writeLock is held by a primary during a whole write. It guards inSync, which has the replicas that applied the last write under an
	// epoch, or have caught up since.
	writeLock   lock
	inSyncUnder epoch
	inSync      []string
	// lagging has the last call to each replica that writes do not wait for, unless that call got a response. writeLock guards it.
	lagging map[string]*forwarded

	// dataLock is held while the data changes. It guards the fields below.
	dataLock lock
	adopted  atomic.Int64 // the last epoch under which this replica had the data of the primary
	version  string       // empty while the data is being replaced, and after a failure
	isStored bool         // whether the version may be on disk
	idle     *time.Timer  // stores the version; runs while it is not on disk
}

// A lock is a mutex whose waiters can give up. They get it in the order in which they came.
type lock chan struct{}

func (l lock) tryLock() bool {
	select {
	case l <- struct{}{}:
		return true
	default:
		return false
	}
}

func (l lock) unlock() { <-l }

// lock takes a lock of a repository within lockWithin, and checks the epoch again because the call may have waited.
func (n *Node) lock(ctx context.Context, l lock, c *call) error {
	ctx, cancel := context.WithTimeout(ctx, lockWithin)
	defer cancel()
	return n.awaitLock(ctx, l, c)
}

// awaitLock is lock without a timeout of its own, for callers that wait for a whole copy.
func (n *Node) awaitLock(ctx context.Context, l lock, c *call) error {
	select {
	case l <- struct{}{}:
	case <-ctx.Done():
		return n.refuse(held, "earlier changes of this repository take too long")
	}
	err := n.accept(c.claim)
	if err == nil && ctx.Err() != nil {
		err = n.refuse(held, "the caller has given up")
	}
	if err != nil {
		l.unlock()
	}
	return err
}

// change runs a function that changes the data of a repository, and gives the data a new version. If the function fails, the data keeps
// its version. The caller holds the data lock.
func (n *Node) change(c *call, version string, apply func() error) error {
	if err := c.brokenOff(); err != nil {
		return err
	}
	r, before := c.state, c.state.version
	// The data stays without a version if apply panics.
	if err := n.forgetVersion(r); err != nil {
		return err
	}
	err := apply()
	if err != nil {
		version = before
	} else if err = c.brokenOff(); err != nil {
		return err // apply has stored a part of the stream, so the data stays without a version.
	}
	r.setVersion(version)
	return err
}

// forgetVersion removes the version of a repository before its data changes, also from the disk. So it has none after a crash.
func (n *Node) forgetVersion(r *repository) error {
	if r.isStored {
		if err := n.store.setVersion(r.id, ""); err != nil {
			return n.refuse(diskFailed, fmt.Sprintf("the store of %s cannot be written: %v", n.name, err))
		}
	}
	r.version, r.isStored = "", false
	return nil
}

// setVersion sets a version in memory. It is stored when the data has not changed for a while.
func (r *repository) setVersion(version string) {
	r.version = version
	r.idle.Reset(idleBeforeStored)
}

// ensureVersion returns the version of the data, a new one if it has none. The caller holds the data lock.
func (r *repository) ensureVersion() string {
	if r.version == "" {
		r.setVersion(rand.Text())
	}
	return r.version
}

// storeVersion stores the version of a repository, unless its data is changing.
func (n *Node) storeVersion(r *repository) {
	if !r.dataLock.tryLock() {
		r.idle.Reset(idleBeforeStored)
		return
	}
	defer r.dataLock.unlock()
	r.isStored = true // Even if the disk fails, it may have the version.
	if err := n.store.setVersion(r.id, r.version); err != nil {
		n.options.Logger.Warn("a version cannot be stored", "repository", r.id, "error", err)
		r.idle.Reset(time.Minute)
	}
}

// storeVersions stores all versions that are not on disk.
func (n *Node) storeVersions() {
	n.mu.Lock()
	defer n.mu.Unlock()
	var stores sync.WaitGroup
	for _, r := range n.repositories {
		if r.idle.Stop() {
			stores.Go(func() { n.storeVersion(r) })
		}
	}
	stores.Wait()
}
