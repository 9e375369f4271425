package main

// One writer and one large tenant. A drill fails for lost or duplicated writes, failed calls and missing repairs, never for timing.

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"os"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"quorate.test/server/tests/rig"
)

const writeInterval = time.Second / 20

type faults struct {
	*cluster
	*ledger
	client client
	// turn is held during each write of the writer.
	turn sync.Mutex

	megabytes, uploadMegabytes uint
	outageSeconds, busySeconds uint
}

type drill struct {
	name string
	play func(*faults)
}

// The first drill always runs, because it makes the tenant.
var drills = []drill{
	{"existing", (*faults).adoptExistingData},
	{"restart", (*faults).restartReplica},
	{"rolling", (*faults).restartAll},
	{"kill", (*faults).killPrimary},
	{"position", (*faults).killReplicaAfterCommit},
	{"silent", (*faults).freezePrimary},
	{"busy", (*faults).competeForCPU},
	{"empty", (*faults).emptyDisk},
	{"database", (*faults).stopDatabase},
	{"large", (*faults).sendLargeAndSlowWrites},
	{"slow", (*faults).slowDisk},
	{"full", (*faults).fillDisk},
	{"deleted", (*faults).deleteRows},
	{"clock", func(f *faults) { f.useOwnClock(f.replica()) }},
	{"outvoted", func(f *faults) { f.useOwnClock(f.primary()) }},
}

func playFaults(s setup, arguments []string) {
	var names []string
	for _, d := range drills {
		names = append(names, d.name)
	}
	f := &faults{ledger: newLedger()}
	only := flag.String("only", strings.Join(names, ","), "the drills to play")
	usesCommands := flag.Bool("commands", false, "takes snapshots by commands, not by gRPC methods")
	flag.UintVar(&f.megabytes, "megabytes", 400, "the tenant's size")
	flag.UintVar(&f.uploadMegabytes, "upload", 100, "the upload's size in MB")
	flag.UintVar(&f.outageSeconds, "outage", 300, "seconds without PostgreSQL")
	flag.UintVar(&f.busySeconds, "busy", 60, "seconds beside busy loops")
	parse(arguments)

	chosen := slices.Concat(names[:1], except(strings.Split(*only, ","), names[0]))
	if unknown := except(chosen, names...); len(unknown) > 0 {
		refuse("-only: %q is none of %s", unknown[0], strings.Join(names, ", "))
	}
	if slices.Contains(chosen, "slow") {
		require("strace")
	}
	if slices.Contains(chosen, "full") && os.Geteuid() != 0 {
		rig.CannotRun("the drill `full` needs root")
	}

	s.withCluster("faults", func(c *cluster) {
		c.usesCommands = *usesCommands
		c.start()
		f.cluster = c
		f.client = c.connect()
		var failed []string
		for _, name := range chosen {
			if !f.passes(drills[slices.Index(names, name)]) {
				failed = append(failed, name)
			}
		}
		if len(failed) > 0 {
			fail("%s", strings.Join(failed, ", "))
		}
	})
}

func (f *faults) passes(d drill) bool {
	fmt.Println(d.name)
	start := time.Now()
	imports := f.imports()
	err := attempt(func() {
		d.play(f)
		time.Sleep(time.Second)
		writes := f.latency(start)
		say("%v; %d snapshots", writes, f.imports()-imports)
		if writes.count == 0 {
			fail("the writer has made no call")
		}
		f.checkReplicas()
	})
	if err != nil {
		say("FAILED: %v\n%s", err, f.ask("explain", mainTenant))
	}
	say("load average %s on %d cores", bytes.Fields(must(os.ReadFile("/proc/loadavg")))[0], runtime.NumCPU())
	return err == nil
}

// write inserts a numbered note. faulty.py reacts to the kinds `slow` and `clock`.
func (f *faults) write(kind string) {
	number := f.nextNumber()
	written, err := f.client.insert(number, mainTenant, fmt.Sprint(kind, " ", number))
	f.record(mainTenant, written, err)
}

// keepWriting ends with the program.
func (f *faults) keepWriting() {
	for {
		f.turn.Lock()
		start := time.Now()
		f.write("note")
		f.recordLatency(start)
		f.turn.Unlock()
		time.Sleep(writeInterval - time.Since(start))
	}
}

func (f *faults) betweenWrites(action func()) {
	f.turn.Lock()
	defer f.turn.Unlock()
	action()
}

// latency includes the write that is running.
func (f *faults) latency(start time.Time) (writes latencies) {
	f.betweenWrites(func() { writes = f.latenciesSince(start) })
	return writes
}

func (f *faults) awaitSync() float64 {
	return waitUpTo(5*time.Minute, "all replicas are in sync", func() bool { return f.isInSync(mainTenant) })
}

// difference says how replicas differ from what was acknowledged. It holds the writer up.
func (f *faults) difference(replicas ...string) (err error) {
	expected := int(f.megabytes) * notesPerMegabyte
	f.betweenWrites(func() {
		for _, node := range replicas {
			lost, duplicated := damage(f.acknowledged(mainTenant), f.smallNotes(node, mainTenant))
			if large := f.largeNotes(node, mainTenant); lost > 0 || duplicated > 0 || large != expected {
				err = errors.Join(err, fmt.Errorf("%s: %d writes lost or altered, %d duplicated, %d of %d large", node, lost, duplicated, large, expected))
			}
		}
	})
	return err
}

func (f *faults) checkReplicas() {
	f.awaitSync()
	check(errors.Join(f.difference(nodes...), f.takeFailures()))
}

func (f *faults) awaitRepair(node string) float64 {
	return wait(node+" is repaired", func() bool { return f.isInSync(mainTenant) && f.difference(node) == nil })
}

var digits = regexp.MustCompile(`\d`)

// quoteStatus prints what `status` says about a node and did not say before.
func (f *faults) quoteStatus(node string, before []string) {
	isKnown := map[string]bool{}
	for _, line := range before {
		isKnown[digits.ReplaceAllString(line, "")] = true
	}
	var news []string
	if rig.Await(10*time.Second, func() bool {
		news = slices.DeleteFunc(f.status(node), func(line string) bool { return isKnown[digits.ReplaceAllString(line, "")] })
		return len(news) > 0
	}) {
		say("status: %s", strings.Join(news, " | "))
	} else {
		say("status SAYS NOTHING NEW of %s: %s", node, strings.Join(f.status(""), " | "))
	}
}
