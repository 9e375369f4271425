package main

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// A cast has the hosts that a fault can be about.
type cast struct {
	repository string
	node       string // the repository's primary, two times in three
	peer       string // another node
	supervisor string
	shuffled   []string // all hosts
}

// A fault returns what it is about, and the function that heals it.
type fault struct {
	name string
	// takes names the hosts whose processes it needs for itself.
	takes func(cast) []string
	begin func(*cluster, cast) (about any, heal func())
}

func noHost(cast) []string          { return nil }
func theNode(w cast) []string       { return []string{w.node} }
func twoNodes(w cast) []string      { return []string{w.node, w.peer} }
func allNodes(cast) []string        { return nodes }
func theSupervisor(w cast) []string { return []string{w.supervisor} }
func theDatabase(cast) []string     { return []string{database} }

// stopping ends the processes of some hosts with a signal.
func stopping(name string, signal syscall.Signal, whom func(cast) []string) fault {
	return fault{name, whom, func(c *cluster, w cast) (any, func()) {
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
	return fault{name, noHost, func(c *cluster, w cast) (any, func()) {
		one, other := groups(w)
		return fmt.Sprint(one, " from ", other), c.cut(one, other)
	}}
}

// dropping loses the packets from one group of hosts to another.
func dropping(name string, groups func(cast) (from, to []string)) fault {
	return fault{name, noHost, func(c *cluster, w cast) (any, func()) {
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

const emptyDisk = "empty-disk"

var faults = []fault{
	stopping("kill-sidecar", syscall.SIGKILL, theNode),
	stopping("kill-two-sidecars", syscall.SIGKILL, twoNodes),
	stopping("kill-all-sidecars", syscall.SIGKILL, allNodes),
	stopping("stop-sidecar", syscall.SIGTERM, theNode),
	stopping("kill-supervisor", syscall.SIGKILL, theSupervisor),
	stopping("stop-database", syscall.SIGINT, theDatabase),
	stopping("crash-database", syscall.SIGQUIT, theDatabase),
	{"kill-service", theNode, func(c *cluster, w cast) (any, func()) {
		if w.node == apart {
			c.end(apartService, c.id(apartService), syscall.SIGKILL)
			return w.node, func() { c.startService(w.node, nil) }
		}
		c.end(w.node, c.service(w.node), syscall.SIGKILL)
		return w.node, func() { c.start(w.node) }
	}},
	{emptyDisk, theNode, func(c *cluster, w cast) (any, func()) {
		c.stop(w.node, syscall.SIGKILL)
		must(os.RemoveAll(c.path(w.node)))
		return w.node, func() { c.start(w.node) }
	}},
	{"freeze-sidecar", theNode, func(c *cluster, w cast) (any, func()) { return w.node, freeze(c.id(w.node)) }},
	{"freeze-service", theNode, func(c *cluster, w cast) (any, func()) { return w.node, freeze(c.service(w.node)) }},
	{"freeze-supervisor", theSupervisor, func(c *cluster, w cast) (any, func()) { return w.supervisor, freeze(c.id(w.supervisor)) }},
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
	{"switchover", noHost, func(c *cluster, w cast) (any, func()) {
		return c.command("switchover", w.repository, "--to", w.peer)
	}},
}

// A nemesis inflicts faults in rounds, in which up to three overlap.
type nemesis struct {
	*cluster
	clients *clients
	random  *rand.Rand
	chosen  []fault
	deck    []fault // so that each fault comes once before any comes again
	count   int
}

func chooseFaults(names string) (chosen []fault) {
	if names == "" {
		return faults
	}
	for name := range strings.SplitSeq(names, ",") {
		i := slices.IndexFunc(faults, func(f fault) bool { return f.name == name })
		if i < 0 {
			must(fmt.Errorf("there is no fault %q: faults.go lists them", name))
		}
		chosen = append(chosen, faults[i])
	}
	return chosen
}

func shuffled[T any](random *rand.Rand, all []T) []T {
	all = slices.Clone(all)
	random.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

func (n *nemesis) run(lasting time.Duration) {
	for end := now() + lasting; now() < end; {
		var round []fault
		hasEmptyDisk := false
		for range 1 + min(n.random.IntN(4), 2) {
			if len(n.deck) == 0 {
				n.deck = shuffled(n.random, n.chosen)
			}
			// A write may be on two disks only. So one is lost at a time, and only after a recovery.
			if n.deck[0].name == emptyDisk && hasEmptyDisk {
				break
			}
			hasEmptyDisk = hasEmptyDisk || n.deck[0].name == emptyDisk
			round, n.deck = append(round, n.deck[0]), n.deck[1:]
		}
		if rests := n.random.IntN(2) == 0; hasEmptyDisk {
			n.mustRecover()
		} else if rests {
			n.recovers(3 * time.Second)
		}
		n.inflict(round)
		time.Sleep(time.Duration(n.random.Int64N(int64(time.Second))))
	}
}

func (n *nemesis) inflict(round []fault) {
	var running sync.WaitGroup
	locks := map[string]*sync.Mutex{}
	for _, host := range hosts {
		locks[host] = new(sync.Mutex)
	}
	for _, f := range round {
		// Short faults end before they are noticed, long ones after the failover.
		lasting := time.Duration(n.random.Int64N(int64([]time.Duration{time.Second, 4 * time.Second, 7 * time.Second}[n.random.IntN(3)])))
		w := n.cast()
		n.count++
		running.Go(func() {
			for _, host := range slices.Sorted(slices.Values(f.takes(w))) {
				locks[host].Lock()
				defer locks[host].Unlock()
			}
			began := now()
			about, heal := f.begin(n.cluster, w)
			say(began, "%s %v", f.name, about)
			time.Sleep(lasting)
			heal()
			say(now(), "    %s has ended", f.name)
		})
		time.Sleep(time.Duration(n.random.Int64N(int64(1500 * time.Millisecond))))
	}
	running.Wait()
}

func (n *nemesis) cast() cast {
	w := cast{repository: shuffled(n.random, repositories)[0], supervisor: shuffled(n.random, supervisors)[0], shuffled: shuffled(n.random, hosts)}
	order := shuffled(n.random, nodes)
	if primary := n.clients.view(w.repository).primary; n.random.IntN(3) > 0 && primary != "" {
		order = append([]string{primary}, except(order, primary)...)
	}
	w.node, w.peer = order[0], order[1]
	return w
}

// recovers waits until each repository has taken a new write, all disks have that, and quorate calls all replicas up to date.
func (n *nemesis) recovers(limit time.Duration) bool {
	began, lengths := now(), map[string]int{}
	defer n.clients.isCalm.Store(false)
	return await(limit, func() bool {
		// On a busy machine, primaries under load keep dropping replicas for being slow.
		n.clients.isCalm.Store(now()-began > 5*time.Second)
		for _, path := range repositories {
			view := n.clients.view(path)
			if view.written < began {
				return false
			} else if lengths[path] == 0 {
				lengths[path] = view.Length + 1
			}
			for _, node := range nodes {
				if r, _ := disk(n.path(node)).load(path); len(r.Journal) < lengths[path] {
					return false
				}
			}
		}
		return n.whole() == len(repositories)
	})
}

func (n *nemesis) mustRecover() {
	began := now()
	if !n.recovers(patience) {
		status, _ := n.quorate("status")
		must(fmt.Errorf("the cluster has not recovered within %v:\n%s", patience, status))
	}
	say(now(), "recovered after %.1f s", (now() - began).Seconds())
}
