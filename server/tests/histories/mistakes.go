package main

// Mistakes of operators and clients.

import (
	"fmt"
	"os/exec"
	"slices"
	"syscall"
	"time"
)

// reload gives the running supervisors the address of one of these hosts for each node.
func (c *cluster) reload(at []string) {
	c.configure(at)
	each(supervisors, func(host string) {
		// SIGHUP would end a process that has only just started.
		mustAwait(host+" responds", func() bool {
			_, err := c.quorateAt([]string{host}, "repo", "list")
			return err == nil
		})
		must(syscall.Kill(c.id(host), syscall.SIGHUP))
	})
}

func (n *nemesis) mixAddresses(w cast) (any, func()) {
	mixed := nodes
	for slices.Equal(mixed, nodes) {
		mixed = shuffled(w.random, nodes)
	}
	n.reload(mixed)
	return mixed, func() { n.reload(nodes) }
}

// withClone lists the nodes, with the clone in the place of one.
func withClone(node string) []string {
	all := slices.Clone(nodes)
	if i := slices.Index(all, node); i >= 0 {
		all[i] = clone
	}
	return all
}

// cloneNode boots a copy of a node's machine beside the original, and gives supervisors the copy's address.
func (n *nemesis) cloneNode(w cast) (any, func()) {
	emptyDisk(n.disk(clone), w.random)
	thaw := freeze(n.id(w.node), n.service(w.node))
	mustRun(exec.Command("cp", "--archive", n.Path(w.node)+"/.", n.Path(clone)), "")
	thaw()
	n.newBootID(clone)
	n.startService(clone, n.sidecar(clone, w.node))
	n.cloned = w.node
	n.reload(withClone(w.node))
	return w.node, func() {
		// The clone may be refused. If it counts as up to date, its own disk must have the writes.
		n.recovers(droppedWithin + 5*time.Second)
		n.end(clone, syscall.SIGKILL)
		n.cloned = ""
		n.reload(nodes)
		// The original is now an older disk, which must come alone.
		n.mustRecover()
	}
}

// reuseRequestID sends different writes under one id, and under an empty one. The history shows an OK without an effect as a lost write.
func (n *nemesis) reuseRequestID(w cast) (any, func()) {
	reused := fmt.Sprint("reused-", w.random.Uint64())
	return w.repository, func() {
		each([]string{reused, ""}, func(id string) {
			for router := range 2 {
				n.clients.do(n.clients.newAppend(w.repository, "quorate-request-id", id), router, false, nil)
			}
		})
	}
}
