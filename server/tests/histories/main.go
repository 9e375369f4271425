// Histories tests sidecars from outside: it records what clients see while hosts and links fail, and checks that history. `run` starts it.
package main

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"quorate.test/server/tests/rig"
)

const patience = rig.Patience

var (
	began = time.Now()
	// logs is the folder with the logs of all hosts, the schedule and the history.
	logs string
)

func now() time.Duration { return time.Since(began) }

// clock shows a time as the logs do.
func clock(at time.Duration) string { return began.Add(at).UTC().Format("15:04:05.000") }

func say(at time.Duration, format string, values ...any) {
	log.Println(clock(at), fmt.Sprintf(format, values...))
}

// must ends a run that cannot go on. The reason comes last, where a shortened output still has it.
func must(err error) {
	if err != nil {
		rig.ShowLogs(os.Stdout, logs)
		say(now(), "FAILED: %v", err)
		os.Exit(1)
	}
}

func create(name string) *os.File {
	file, err := os.Create(filepath.Join(logs, name))
	must(err)
	return file
}

func mustAwait(what string, is func() bool) {
	if !rig.Await(patience, is) {
		must(fmt.Errorf("waited for %v in vain until %s", patience, what))
	}
}

// each does something for several hosts at once.
func each(hosts []string, do func(host string)) {
	var all sync.WaitGroup
	for _, host := range hosts {
		all.Go(func() { do(host) })
	}
	all.Wait()
}

var (
	program     = flag.String("program", "", "quorate")
	seed        = flag.Uint64("seed", 1, "selects faults and calls")
	hasDigest   = flag.Bool("digest", true, "whether the service has a digest")
	seconds     = flag.Uint("seconds", 60, "how long faults begin")
	leastFaults = flag.Int("count", 0, "faults go on until there were this many")
	names       = flag.String("faults", "", "names with commas between them, instead of the default ones")
)

func main() {
	if len(os.Args) == 3 && os.Args[1] == "serve" {
		must(serve(os.Args[2]))
		return
	}
	if len(os.Args) == 4 && os.Args[1] == "serve-mapped" {
		log.Fatal(serveMapped(os.Args[2], os.Args[3]))
	}
	tests := map[string]func(*cluster){"faults": testFaults, "upgrade": testUpgrade, "libraries": testLibrary, "files": testFiles}
	if len(os.Args) < 2 || tests[os.Args[1]] == nil || os.Getppid() != 1 {
		log.Fatal("start it with `run`, which gives it namespaces of its own")
	}
	folder := flag.String("folder", "", "an empty folder")
	must(flag.CommandLine.Parse(os.Args[2:]))
	c := newCluster(*folder)
	logs = c.Logs()
	log.SetFlags(0)
	log.SetOutput(io.MultiWriter(os.Stdout, create("schedule.txt")))
	tests[os.Args[1]](c)
}

func testFaults(c *cluster) {
	n := newNemesis(c, faults, tally{writes: 100, reads: 50})
	found := n.underLoad(n.run)
	conclude(fmt.Sprintf("seed %d, %v", *seed, n.exercised), append(found, n.exercised.check(n.minimum)...))
}

// underLoad starts the cluster and its clients, disturbs them, and checks the history and the disks.
func (n *nemesis) underLoad(disturb func()) []violation {
	n.serviceOf = n.journals
	n.subject = reexecuted{n}
	if !*hasDigest {
		each(append([]string{clone}, nodes...), func(host string) { n.disk(host).set(noDigest) })
	}
	n.boot()
	for _, path := range repositories {
		n.add(path)
	}
	hasFaults := len(n.chosen) > 0
	n.clients = startClients(*seed, hasFaults, create("history.txt"))
	n.mustRecover()
	monitor := n.startMonitor(create("reports.txt"))
	begin := now()
	disturb()
	n.mustRecover()
	end := now()
	n.clients.stop()
	monitor.awaitAll("no alarm", func(r report) bool { return r.saysWritable() && r.Data.Level != "critical" })
	reports := monitor.stop()

	found := slices.Concat(n.panics(), checkExecutions(n.events()))
	for _, path := range repositories {
		journal, err := n.clients.finalRead(path)
		must(err)
		ops := slices.DeleteFunc(slices.Clone(n.clients.ops), func(o *op) bool { return o.Repository != path })
		found = slices.Concat(found, n.compareDisks(path, journal), check(ops, journal))
		// The former release of an upgrade reports no stalls.
		if hasFaults {
			untrue, due := checkReports(path, ops, reports)
			found = append(found, untrue...)
			log.Printf("%d of %d reports had to show a stall of %s", due, len(reports), path)
		}
		gap, from := longestGap(ops, begin, end)
		log.Printf("longest gap without writes to %s: %.1f s, from %s", path, gap.Seconds(), clock(from))
	}
	summarize(n.clients.ops)
	return found
}

func conclude(run string, found []violation) {
	if len(found) > 0 {
		err := fmt.Errorf("%s, %d violations", run, len(found))
		for _, v := range found[:min(len(found), 20)] {
			err = errors.Join(err, fmt.Errorf("%s: %s", v.kind, v.text))
		}
		must(err)
	}
	log.Printf("passed: %s", run)
}

// compareDisks demands that all replicas become equal, and have the journal.
func (c *cluster) compareDisks(path string, journal []int) []violation {
	var problem error
	if rig.Await(patience, func() bool {
		problem = nil
		first, _ := c.disk(nodes[0]).load(path)
		for _, node := range nodes {
			if r, err := c.disk(node).load(path); !slices.Equal(r.Journal, journal) || !bytes.Equal(encode(r), encode(first)) {
				problem = errors.Join(problem, err, fmt.Errorf("%s of %s is %+v with the stamp %x", node, path, r.state(), r.Stamp))
			}
		}
		return problem == nil
	}) {
		return nil
	}
	return []violation{{"disks differ", problem.Error()}}
}

func (c *cluster) panics() (found []violation) {
	for _, host := range except(hosts, database) {
		text, err := os.ReadFile(filepath.Join(logs, host+".log"))
		must(err)
		if at := bytes.Index(text, []byte("panicked at")); at >= 0 {
			found = append(found, violation{"panic", fmt.Sprintf("%s: %.300s", host, text[at:])})
		}
	}
	return found
}

// summarize counts the outcomes.
func summarize(ops []*op) {
	outcomes, reasons, failed := map[string]int{}, map[string]int{}, 0
	for _, o := range ops {
		if outcomes[o.Outcome]++; o.Outcome == refused || o.Outcome == unknown {
			reasons[o.Reason]++
			failed++
		}
	}
	log.Printf("%d calls: %s", len(ops), strings.TrimPrefix(fmt.Sprint(outcomes), "map"))
	log.Printf("%d have failed: %s", failed, strings.TrimPrefix(fmt.Sprint(reasons), "map"))
}
