package main

import (
	"fmt"
	"math/rand/v2"
	"syscall"
)

// A cast has the hosts that a fault can be about.
type cast struct {
	repository string
	node       string // the repository's primary, two times in three
	peer       string // another node
	supervisor string
	shuffled   []string // all hosts
	random     *rand.Rand
}

// A fault returns what it is about, and the function that heals it.
type fault struct {
	name string
	// takes names the hosts whose processes it needs for itself.
	takes func(cast) []string
	begin func(*nemesis, cast) (about any, heal func())
}

func noHost(cast) []string          { return nil }
func theNode(w cast) []string       { return []string{w.node} }
func twoNodes(w cast) []string      { return []string{w.node, w.peer} }
func allNodes(cast) []string        { return nodes }
func theSupervisor(w cast) []string { return []string{w.supervisor} }
func theDatabase(cast) []string     { return []string{database} }

// stopping ends the processes of some hosts with a signal.
func stopping(name string, signal syscall.Signal, whom func(cast) []string) fault {
	return fault{name, whom, func(c *nemesis, w cast) (any, func()) {
		each(whom(w), func(host string) { c.stop(host, signal) })
		return whom(w), func() { each(whom(w), c.start) }
	}}
}

func freeze(ids ...int) (thaw func()) {
	signal := func(signal syscall.Signal) {
		for _, id := range ids {
			must(syscall.Kill(id, signal))
		}
	}
	signal(syscall.SIGSTOP)
	return func() { signal(syscall.SIGCONT) }
}

// cutting separates two groups of hosts.
func cutting(name string, groups func(cast) (one, other []string)) fault {
	return fault{name, noHost, func(c *nemesis, w cast) (any, func()) {
		one, other := groups(w)
		return fmt.Sprint(one, " from ", other), c.cut(one, other)
	}}
}

// dropping loses the packets from one group of hosts to another.
func dropping(name string, groups func(cast) (from, to []string)) fault {
	return fault{name, noHost, func(c *nemesis, w cast) (any, func()) {
		from, to := groups(w)
		return fmt.Sprint(from, " to ", to), c.drop(from, to)
	}}
}

// command runs an operation, which may well be refused during other faults.
func (c *cluster) command(words ...string) (any, func()) {
	text, err := c.quorate(append(words, "--reason", "test", "--yes")...)
	if err != nil {
		return fmt.Sprintf("%v: %.150q", words[1:], text), func() {}
	}
	return words[1:], func() {}
}

// Names of faults with special needs.
var (
	// A write may be on two disks only. So one is lost at a time, and only after a recovery.
	losingData = []string{"empty-disk", "flip-bit", "truncate-log", "ignore-imports"}
	// These demand something of the cluster while they last, or change all supervisors. No other fault overlaps.
	solitary       = []string{"power-cut-all", "ignore-imports", "fail-digests", "mix-addresses", "clone-node", "drain"}
	needingVolumes = []string{"power-cut", "power-cut-all", "lose-volume"}
	needingDigest  = []string{"ignore-imports", "fail-digests"}
)

var faults = []fault{
	stopping("kill-sidecar", syscall.SIGKILL, theNode),
	stopping("kill-two-sidecars", syscall.SIGKILL, twoNodes),
	stopping("kill-all-sidecars", syscall.SIGKILL, allNodes),
	stopping("stop-sidecar", syscall.SIGTERM, theNode),
	stopping("kill-supervisor", syscall.SIGKILL, theSupervisor),
	stopping("stop-database", syscall.SIGINT, theDatabase),
	stopping("crash-database", syscall.SIGQUIT, theDatabase),
	{"kill-service", theNode, func(c *nemesis, w cast) (any, func()) {
		return w.node, c.endService(w.node, syscall.SIGKILL)
	}},
	{"stop-service", theNode, (*nemesis).stopServiceDuringWrite},
	{"ambiguous-status", theNode, (*nemesis).sendAmbiguousStatuses},
	{"ignore-imports", theNode, (*nemesis).ignoreImports},
	{"fail-digests", allNodes, (*nemesis).failDigests},
	damaging("empty-disk", emptyDisk),
	damaging("flip-bit", flipBit),
	damaging("truncate-log", truncateLog),
	{"power-cut", theNode, (*nemesis).cutPowerOfOne},
	{"power-cut-all", allNodes, (*nemesis).cutPowerOfAll},
	{"lose-volume", theNode, (*nemesis).loseVolume},
	{"mix-addresses", noHost, (*nemesis).mixAddresses},
	{"clone-node", theNode, (*nemesis).cloneNode},
	{"reuse-request-id", noHost, (*nemesis).reuseRequestID},
	{"freeze-sidecar", theNode, func(c *nemesis, w cast) (any, func()) { return w.node, freeze(c.id(w.node)) }},
	{"freeze-service", theNode, func(c *nemesis, w cast) (any, func()) { return w.node, freeze(c.service(w.node)) }},
	{"freeze-supervisor", theSupervisor, func(c *nemesis, w cast) (any, func()) { return w.supervisor, freeze(c.id(w.supervisor)) }},
	cutting("isolate-node", func(w cast) (_, _ []string) { return theNode(w), except(hosts, w.node) }),
	cutting("cut-peer", func(w cast) (_, _ []string) { return theNode(w), []string{w.peer} }),
	cutting("cut-peers", func(w cast) (_, _ []string) { return theNode(w), except(nodes, w.node) }),
	cutting("cut-supervisors", func(w cast) (_, _ []string) { return theNode(w), except(supervisors, w.supervisor) }),
	cutting("cut-router", func(w cast) (_, _ []string) { return theNode(w), theSupervisor(w) }),
	cutting("cut-database", func(w cast) (_, _ []string) { return theSupervisor(w), theDatabase(w) }),
	// A former primary keeps a router that does not learn of the failover.
	cutting("split-site", func(w cast) (_, _ []string) {
		return []string{w.node, w.supervisor}, except(hosts, w.node, w.supervisor)
	}),
	cutting("split-any", func(w cast) (_, _ []string) { return w.shuffled[:3], w.shuffled[3:] }),
	dropping("mute-node", func(w cast) (_, _ []string) { return theNode(w), except(hosts, w.node) }),
	dropping("deafen-node", func(w cast) (_, _ []string) { return except(hosts, w.node), theNode(w) }),
	dropping("drop-any", func(w cast) (_, _ []string) { return w.shuffled[:2], w.shuffled[2:4] }),
	{"switchover", noHost, func(c *nemesis, w cast) (any, func()) {
		return c.command("switchover", w.repository, "--to", w.peer)
	}},
}
