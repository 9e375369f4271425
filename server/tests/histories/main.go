// Histories tests sidecars from outside: it records what clients see while hosts and links fail, and checks that history. `test` starts it.
package main

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
)

// patience bounds each wait. It is generous, because the machine may be busy and the program unoptimized.
const patience = 2 * time.Minute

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

// must ends a run that cannot go on.
func must(err error) {
	if err != nil {
		say(now(), "FAILED: %v", err)
		fail()
	}
}

// fail shows the end of each log, and exits.
func fail() {
	files, _ := filepath.Glob(filepath.Join(logs, "*.log"))
	for _, file := range files {
		text, _ := os.ReadFile(file)
		lines := slices.Collect(strings.Lines(string(text)))
		fmt.Printf("== %s\n%s", filepath.Base(file), strings.Join(lines[max(0, len(lines)-10):], ""))
	}
	os.Exit(1)
}

func create(name string) *os.File {
	file, err := os.Create(filepath.Join(logs, name))
	must(err)
	return file
}

func await(limit time.Duration, is func() bool) bool {
	for until, pause := now()+limit, 10*time.Millisecond; !is(); pause = min(2*pause, 400*time.Millisecond) {
		if now() > until {
			return false
		}
		time.Sleep(pause)
	}
	return true
}

// each does something for several hosts at once.
func each(hosts []string, do func(host string)) {
	var all sync.WaitGroup
	for _, host := range hosts {
		all.Go(func() { do(host) })
	}
	all.Wait()
}

func main() {
	if len(os.Args) == 3 && os.Args[1] == "serve" {
		log.Fatal(serve(os.Args[2]))
	}
	if len(os.Args) < 2 || os.Args[1] != "run" || os.Getppid() != 1 {
		log.Fatal("start it with `test`, which gives it namespaces of its own")
	}
	c := new(cluster)
	flag.StringVar(&c.program, "program", "", "quorate")
	flag.StringVar(&c.folder, "folder", "", "an empty folder")
	flag.StringVar(&c.postgres, "postgres", "", "the folder of PostgreSQL's programs")
	seconds, seed := flag.Uint("seconds", 60, "how long faults begin"), flag.Uint64("seed", 1, "selects faults and calls")
	names := flag.String("faults", "", "names with commas between them, instead of all faults")
	must(flag.CommandLine.Parse(os.Args[2:]))
	logs = c.path("logs")
	must(os.Mkdir(logs, 0o755))
	log.SetFlags(0)
	log.SetOutput(io.MultiWriter(os.Stdout, create("schedule.txt")))

	n := &nemesis{cluster: c, random: rand.New(rand.NewPCG(*seed, 0)), chosen: chooseFaults(*names)}
	c.boot()
	n.clients = startClients(*seed, create("history.txt"))
	n.mustRecover()
	begin := now()
	n.run(time.Duration(*seconds) * time.Second)
	n.mustRecover()
	end := now()
	n.clients.stop()

	found := c.panics()
	for _, path := range repositories {
		journal, err := n.clients.finalRead(path)
		must(err)
		ops := slices.DeleteFunc(slices.Clone(n.clients.ops), func(o *op) bool { return o.Repository != path })
		found = slices.Concat(found, c.compareDisks(path, journal), check(ops, journal))
		gap, from := longestGap(ops, begin, end)
		log.Printf("longest gap without writes to %s: %.1f s, from %s", path, gap.Seconds(), clock(from))
	}
	summarize(n.clients.ops)
	for _, v := range found[:min(len(found), 20)] {
		log.Printf("%s: %s", v.kind, v.text)
	}
	if len(found) > 0 {
		must(fmt.Errorf("seed %d, %d faults, %d violations", *seed, n.count, len(found)))
	}
	log.Printf("passed: seed %d, %d faults", *seed, n.count)
}

// compareDisks demands that all replicas become equal, and have the journal.
func (c *cluster) compareDisks(path string, journal []int) []violation {
	var problem error
	if await(patience, func() bool {
		problem = nil
		first, _ := disk(c.path(nodes[0])).load(path)
		for _, node := range nodes {
			if r, err := disk(c.path(node)).load(path); !slices.Equal(r.Journal, journal) || !bytes.Equal(encode(r), encode(first)) {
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
		if at := bytes.Index(text, []byte("panicked")); at >= 0 {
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
