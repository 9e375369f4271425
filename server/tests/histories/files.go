package main

// Unmodified programs behind sidecars that replicate files, with their stock clients.

import (
	"flag"
	"fmt"
	"log"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"quorate.test/server/tests/rig"
)

var (
	workloadName   = flag.String("workload", "etcd", "etcd, mmap, temporal, optuna, redis or gitea")
	isUnreplicated = flag.Bool("unreplicated", false, "keeps the program's files outside {dir}, so the checks must fail")
)

// A workload is a program with its clients.
type workload interface {
	command(directory string) []string
	start()
	rush()
	// served counts the acknowledged calls so far, and callsMin is how many a run needs.
	served() tally
	callsMin() tally
	// written returns when the last acknowledged write began.
	written(path string) time.Duration
	// finish stops the clients, and checks what they saw. The cluster has recovered.
	finish() []violation
}

// A progress counts what clients have achieved, by kind.
type progress struct {
	mu     sync.Mutex
	counts map[string]int
	began  map[string]time.Duration
}

const acknowledgedWrites = "writes"

func (p *progress) note(kind string, began time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.counts == nil {
		p.counts = map[string]int{}
		p.began = map[string]time.Duration{}
	}
	p.counts[kind]++
	p.began[kind] = max(p.began[kind], began)
}

func (p *progress) latest(kind string) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.began[kind]
}

func (p *progress) count(kind string) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.counts[kind]
}

func (p *progress) written(string) time.Duration { return p.latest(acknowledgedWrites) }

// demand waits until the clients, which were never restarted, achieve each kind once more.
func (p *progress) demand(kinds ...string) (found []violation) {
	began := now()
	for _, kind := range kinds {
		if !rig.Await(began+patience-now(), func() bool { return p.latest(kind) > began }) {
			found = append(found, violation{"no progress", fmt.Sprintf("no %s since %s", kind, clock(p.latest(kind)))})
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	log.Printf("progress: %s", strings.TrimPrefix(fmt.Sprint(p.counts), "map"))
	return found
}

type filesTest struct {
	*cluster
	workload
}

func testFiles(c *cluster) {
	workloads := map[string]workload{
		"etcd": &etcd{}, "mmap": &mapped{}, "temporal": &temporal{}, "optuna": &optuna{}, "redis": &redis{}, "gitea": &gitea{cluster: c},
	}
	w := workloads[*workloadName]
	if w == nil {
		must(fmt.Errorf("-workload %q is not allowed: it must be one of %v", *workloadName, slices.Sorted(maps.Keys(workloads))))
	}
	if _, namesPaths := w.(*mapped); !namesPaths {
		repositories = []string{"main"}
	}
	t := filesTest{c, w}
	c.hasFiles = true
	c.serviceOf = t.commandOn
	faults := filesFaults()
	if tcp, isTCP := w.(tcpWorkload); isTCP {
		c.listenersOf = tcp.listeners
		faults = append(faults, fault{"drain", noHost, (*nemesis).drainPrimary})
	}
	n := newNemesis(c, faults, w.callsMin())
	n.subject = t
	if *names == "" {
		// A short run does not get through all faults.
		n.deck = slices.DeleteFunc(shuffled(n.random, n.chosen), func(f fault) bool { return !f.isIn(essential) })
	}

	c.boot()
	for _, path := range repositories {
		c.add(path)
	}
	w.start()
	n.mustRecover()
	n.run()
	n.mustRecover()

	found := slices.Concat(w.finish(), t.verify(), t.shutDown(), c.panics(), n.exercised.check(n.minimum))
	conclude(fmt.Sprintf("%s, seed %d, %v, %.0f s", *workloadName, *seed, n.exercised, now().Seconds()), found)
}

// programDirectory is where a node's program keeps its files.
func (c *cluster) programDirectory(node string) string {
	if *isUnreplicated {
		return c.Path(node + ".local")
	}
	return "{dir}"
}

func (t filesTest) commandOn(node string) (command, flags []string) {
	directory := t.programDirectory(node)
	if *isUnreplicated {
		must(os.MkdirAll(directory, 0o700))
		// Like a program that ignores its setting. Sidecars demand the placeholder.
		command = []string{"env", "IGNORED={dir}"}
	}
	flags = []string{"--files"}
	if tcp, isTCP := t.workload.(tcpWorkload); isTCP {
		flags = append(flags, tcp.sidecarFlags()...)
	}
	return append(command, t.workload.command(directory)...), flags
}

// primary returns the node with the youngest program. Asking a supervisor could take as long as a fault lasts.
func (t filesTest) primary(string) (primary string) {
	youngest := 0
	for _, node := range nodes {
		for _, id := range t.programsOn(node) {
			if id > youngest {
				youngest, primary = id, node
			}
		}
	}
	return primary
}

func (t filesTest) awaitWrites(paths ...string) {
	began := now()
	for _, path := range paths {
		if !rig.Await(patience, func() bool { return t.written(path) > began }) {
			status, _ := t.quorate("status")
			must(fmt.Errorf("%s has taken no write for %v:\n%s", path, patience, status))
		}
	}
}

func (t filesTest) isWhole() bool {
	records := t.records()
	return !slices.ContainsFunc(repositories, func(path string) bool { return !records[path].isWhole() })
}

func (t filesTest) recovers(limit time.Duration) bool {
	began := now()
	return rig.Await(limit, func() bool {
		return !slices.ContainsFunc(repositories, func(path string) bool { return t.written(path) < began }) && t.isWhole()
	})
}

// verify demands equal replicas. The logs show a difference that was repaired earlier.
func (t filesTest) verify() (found []violation) {
	if _, err := t.quorate("verify"); err != nil {
		found = append(found, violation{"not verified", err.Error()})
	}
	for _, line := range slices.Concat(t.logged("result differs from the primary's"), t.logged("agree on another result")) {
		found = append(found, violation{"diverged", line})
	}
	return found
}

// shutDown stops the sidecars, which must leave no process and no mount.
func (t filesTest) shutDown() (found []violation) {
	each(nodes, func(node string) { t.stop(node, syscall.SIGTERM) })
	for _, mount := range viewsBelow(t.Directory) {
		found = append(found, violation{"mount left", mount})
	}
	return found
}

// logged returns the lines of the nodes' logs that contain a text.
func (c *cluster) logged(text string) []string {
	lines, err := c.Logged(text, nodes...)
	must(err)
	return lines
}
