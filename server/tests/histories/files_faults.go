package main

// The faults of sidecars that replicate files, and the processes and mounts that such sidecars make.

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"quorate.test/server/tests/rig"
)

var (
	// essential faults come first.
	essential = []string{"kill-sidecar", "kill-program", "freeze-node", "split-site", "switchover", "empty-disk", "power-cut-all", "drain"}
	// These need the service of service.go, or its clients.
	needingReexecution = []string{
		"kill-service", "stop-service", "freeze-service", "ambiguous-status", "ignore-imports", "fail-digests", "clone-node", "reuse-request-id",
	}
	// These seldom disturb a primary.
	mild = []string{"stop-database", "cut-database", "freeze-supervisor", "drop-any", "mix-addresses"}
)

func filesFaults() []fault {
	shared := slices.DeleteFunc(slices.Clone(faults), func(f fault) bool { return f.isIn(needingReexecution) || f.isIn(mild) })
	return append(shared,
		signalling("kill-program", syscall.SIGKILL, (*cluster).programsOn),
		signalling("stop-program", syscall.SIGTERM, (*cluster).programsOn),
		signalling("freeze-program", syscall.SIGSTOP, (*cluster).programsOn),
		signalling("freeze-node", syscall.SIGSTOP, (*cluster).processesOn),
	)
}

// signalling sends a signal to processes of a node. Sidecars end and start these at any time.
func signalling(name string, signal syscall.Signal, whom func(*cluster, string) []int) fault {
	return fault{name, theNode, func(n *nemesis, w cast) (any, func()) {
		// Only the node of the cast may be frozen: another fault may wait for the others.
		node := w.node
		if primary := n.primary(w.repository); signal != syscall.SIGSTOP && primary != "" {
			node = primary
		}
		ids := whom(n.cluster, node)
		rig.Signal(signal, ids...)
		return fmt.Sprint(node, " ", ids), func() { rig.Signal(syscall.SIGCONT, ids...) }
	}}
}

// processesOn returns the processes in a host's network namespace, whoever their parent is.
func (c *cluster) processesOn(host string) (ids []int) {
	namespaceOf := func(id string) string {
		name, _ := os.Readlink("/proc/" + id + "/ns/net")
		return name
	}
	holder := c.namespaces[host]
	wanted := namespaceOf(holder)
	entries, err := os.ReadDir("/proc")
	must(err)
	for _, entry := range entries {
		if id, err := strconv.Atoi(entry.Name()); err == nil && entry.Name() != holder && namespaceOf(entry.Name()) == wanted {
			ids = append(ids, id)
		}
	}
	return ids
}

// programsOn goes by the name: reading the arguments of a process can wait for its page fault on a frozen sidecar.
func (c *cluster) programsOn(node string) []int {
	return slices.DeleteFunc(c.processesOn(node), func(id int) bool {
		name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", id))
		return !slices.Contains([]string{"etcd", "histories", "temporal", "python3", "redis-server", "gitea"}, strings.TrimSpace(string(name)))
	})
}

// viewsBelow returns the FUSE mounts below a directory.
func viewsBelow(directory string) (mounts []string) {
	table, err := os.ReadFile("/proc/self/mounts")
	must(err)
	for line := range strings.Lines(string(table)) {
		if fields := strings.Fields(line); strings.HasPrefix(fields[1], directory+"/") && strings.HasPrefix(fields[2], "fuse") {
			mounts = append(mounts, fields[1])
		}
	}
	return mounts
}
