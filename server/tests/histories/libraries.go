package main

// Real gRPC libraries, stopped and limited during writes. Each directory of `services` has the same service, with a file for each repository:
//
//   - Append adds the request's first line to the file, and responds with the rest, which shows no state. Get returns the file.
//   - Append waits before its commit while FILE.before exists, and after it while FILE.after exists. Meanwhile it creates FILE.held.
//   - The situation, an argument, selects the library's options. After SIGTERM the process exits when its handlers have ended.

import (
	"flag"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"quorate.test/server/tests/rig"
)

var (
	libraryService = flag.String("service", "", "the program of the service")
	situationNames = flag.String("situations", "graceful,immediate,size,age,concurrency", "names with commas between them")
	isFull         = flag.Bool("full", false, "plays each situation with both kinds of nodes")
)

const (
	serviceAddress = "127.0.0.1:5051"
	// The line of the write that meets the situation.
	risky = "risky\n"
)

type situation struct {
	// held is how many of the four writes can reach their handlers, and lasting how long these then wait.
	held    int
	lasting time.Duration
	stops   bool
	// padding is added to a write's request and response, by its point.
	padding map[string]int
}

var situations = map[string]situation{
	"none":        {held: 4, lasting: time.Second},
	"graceful":    {held: 4, lasting: 2 * time.Second, stops: true},
	"immediate":   {held: 4, lasting: time.Second, stops: true},
	"size":        {padding: map[string]int{"before": 128 << 10, "after": 32 << 10}},
	"age":         {held: 4, lasting: 5 * time.Second},
	"concurrency": {held: 2, lasting: time.Second},
}

// A trial is one write to a repository of its own.
type trial struct {
	path string
	// role is that of the disturbed node, and point says whether the library interferes before or after the commit.
	role, point string
	response    rawResponse
	reads       []string
}

func newTrials(prefix string) (trials []*trial) {
	for _, role := range []string{"primary", "replica"} {
		for _, point := range []string{"before", "after"} {
			trials = append(trials, &trial{path: prefix + "-" + role + "-" + point, role: role, point: point})
		}
	}
	return trials
}

// lines is empty for a repository that does not exist.
func (c *cluster) lines(host, path string) string {
	text, _ := os.ReadFile(c.Path(host, path))
	return string(text)
}

// disturb sends all writes at once, and returns when their handlers on this host may go on. The group ends with their responses.
func (c *cluster) disturb(host string, s situation, client rawClient, trials []*trial) *sync.WaitGroup {
	writes := new(sync.WaitGroup)
	service := c.service(host)
	gate := func(t *trial) disk { return disk(c.Path(host, t.path)) }
	for _, t := range trials {
		gate(t).set(t.point)
		defer gate(t).unset(t.point)
		writes.Go(func() { t.response = client.call(appendTo, t.path, risky+strings.Repeat(" ", s.padding[t.point])) })
	}
	held := func() int {
		return len(slices.DeleteFunc(slices.Clone(trials), func(t *trial) bool { return !gate(t).isSet("held") }))
	}
	mustAwait("the writes reach their handlers", func() bool { return held() >= s.held })
	if s.stops {
		must(syscall.Kill(service, syscall.SIGTERM))
	}
	time.Sleep(s.lasting)
	return writes
}

type libraryTest struct {
	*cluster
	router rawClient
	// situationOf names the options with which a host's service starts.
	situationOf map[string]string
	found       []violation
}

func testLibrary(c *cluster) {
	l := &libraryTest{cluster: c, router: newRawClient(addressOf(supervisors[0]) + ":" + routerPort), situationOf: map[string]string{}}
	c.serviceOf = l.command
	c.boot()
	chosen := strings.Split(*situationNames, ",")
	for _, name := range chosen {
		if _, exists := situations[name]; !exists {
			must(fmt.Errorf("there is no situation %q: libraries.go lists them", name))
		}
		// Once is enough, because no sidecar takes part.
		if !*hasDigest {
			l.observe(name)
		}
	}
	for i, victim := range []string{nodes[0], apart} {
		for j, name := range chosen {
			// The runs with and without a digest each play one half.
			if *isFull || ((i+j)%2 == 1) == *hasDigest {
				l.play(name, victim)
			}
		}
	}
	conclude(*situationNames, append(l.found, c.panics()...))
}

func (l *libraryTest) command(host string) (command, flags []string) {
	script := func(text string) string {
		return fmt.Sprintf(`sh -ec 'f=$0/$QUORATE_PATH; %s' %q`, text, l.Path(host))
	}
	const export = `[ ! -e "$f" ] || dd if="$f" bs=1M count=1 status=none`
	flags = []string{
		"--service", "tcp://" + serviceAddress,
		"--export", script(export), "--import", script(`cat >"$f.new"; mv "$f.new" "$f"`), "--remove", script(`rm -f "$f"`),
	}
	if *hasDigest {
		flags = append(flags, "--digest", script(export))
	}
	return []string{"sh", "-c", `printf $$ >"$2.pid"; exec "$@"`, "sh", *libraryService, l.Path(host), l.situationOf[host]}, flags
}

func (l *libraryTest) report(kind string, t *trial, format string, values ...any) {
	l.found = append(l.found, violation{kind, fmt.Sprintf("%s, after %v: %s", t.path, t.response, fmt.Sprintf(format, values...))})
}

// observe shows what the library sends without a sidecar. A status for a committed write must be one that sidecars distrust.
func (l *libraryTest) observe(name string) {
	l.situationOf[clone] = name
	command, _ := l.command(clone)
	l.spawn(clone, rig.Command(command...))
	l.Process(clone).MayExit.Store(true)
	client := newRawClient(serviceAddress)
	mustAwait("the service responds", func() bool { return client.call(get, "any", "").isOK() })

	trials := newTrials(name)
	l.disturb(clone, situations[name], client, trials).Wait()
	if situations[name].stops {
		mustAwait("the service exits", func() bool { return !l.Process(clone).IsRunning() })
	}
	l.end(clone, syscall.SIGTERM)

	var seen []string
	for _, t := range trials {
		isCommitted := l.lines(clone, t.path) == risky
		seen = append(seen, fmt.Sprintf("the library at %q: committed: %v, %v", name, isCommitted, t.response))
		if isCommitted && t.response.broken == nil && !t.response.isOK() && !slices.Contains(ambiguous, t.response.code) {
			l.report("unexpected status", t, "the write is committed")
		}
	}
	slices.Sort(seen)
	log.Print(strings.Join(slices.Compact(seen), "\n"))
}

// revive starts the process of a node again that has ended, as a service manager does.
func (l *libraryTest) revive(node string) {
	name := node
	if node == apart {
		name = apartService
	}
	if !l.Process(name).IsRunning() {
		if node == apart {
			l.startService(node, nil)
		} else {
			l.start(node)
		}
	}
	l.Process(name).MayExit.Store(true)
}

// prepare restarts the services whose options change, so that only one node is in the situation.
func (l *libraryTest) prepare(name, victim string) {
	for _, node := range nodes {
		wanted := ""
		if node == victim {
			wanted = name
		}
		if l.situationOf[node] != wanted {
			l.stop(node, syscall.SIGTERM)
			l.situationOf[node] = wanted
			l.start(node)
		}
	}
}

// settle waits until each repository takes a write, all disks have it, and all replicas count as up to date.
func (l *libraryTest) settle(victim string, trials []*trial) {
	written := map[string]string{}
	var problem string
	if !rig.Await(patience, func() bool {
		l.revive(victim)
		for _, t := range trials {
			if written[t.path] != "" {
				continue
			}
			line := fmt.Sprintln(now().Microseconds())
			if response := l.router.call(appendTo, t.path, line); !response.isOK() {
				problem = fmt.Sprintf("%s takes no write: %v", t.path, response)
				return false
			}
			written[t.path] = line
		}
		records := l.records()
		for _, t := range trials {
			lacksIt := func(node string) bool { return !strings.Contains(l.lines(node, t.path), written[t.path]) }
			if !records[t.path].isWhole() || slices.ContainsFunc(nodes, lacksIt) {
				problem = fmt.Sprintf("%s is not on all nodes: %+v", t.path, records[t.path])
				return false
			}
		}
		return true
	}) {
		status, _ := l.quorate("status")
		conclude(problem, append([]violation{{"no recovery", status}}, l.found...))
	}
}

// play disturbs a node that is primary of two repositories and a replica of two, while clients read all.
func (l *libraryTest) play(name, victim string) {
	kind := "started"
	if victim == apart {
		kind = "beside"
	}
	trials := newTrials(name + "-" + kind)
	l.prepare(name, victim)
	for _, t := range trials {
		l.add(t.path)
	}
	l.settle(victim, trials)
	primaries := map[string]string{"primary": victim, "replica": nodes[1]}
	for _, t := range trials {
		l.switchover(t.path, primaries[t.role])
	}
	l.settle(victim, trials)

	var readers sync.WaitGroup
	var isOver atomic.Bool
	for _, t := range trials {
		readers.Go(func() {
			for !isOver.Load() {
				time.Sleep(3 * tick)
				if response := l.router.call(get, t.path, ""); response.isOK() {
					t.reads = append(t.reads, response.body)
				}
			}
		})
	}
	began := now()
	l.disturb(victim, situations[name], l.router, trials).Wait()
	l.settle(victim, trials)
	isOver.Store(true)
	readers.Wait()

	settled := now()
	var outcomes []string
	for _, t := range trials {
		l.judge(t, settled)
		outcomes = append(outcomes, fmt.Sprintf("%s %s: %v", t.role, t.point, t.response.code))
	}
	say(began, "%s, %s: in sync after %.1f s; %s", name, kind, (settled - began).Seconds(), strings.Join(outcomes, ", "))
}

func (l *libraryTest) judge(t *trial, settled time.Duration) {
	var final rawResponse
	mustAwait(t.path+" is read", func() bool {
		final = l.router.call(get, t.path, "")
		return final.isOK()
	})
	var disks []string
	if !rig.Await(settled+droppedWithin-now(), func() bool {
		disks = nil
		for _, node := range nodes {
			disks = append(disks, l.lines(node, t.path))
		}
		return len(except(disks, final.body)) == 0
	}) {
		l.report("disks differ", t, "%q", disks)
	}

	lines := slices.Sorted(strings.Lines(final.body))
	switch isApplied := slices.Contains(lines, risky); {
	case len(slices.Compact(slices.Clone(lines))) < len(lines):
		l.report("applied twice", t, "%q", final.body)
	case t.response.isOK() && !isApplied:
		l.report("lost", t, "%q", final.body)
	case t.response.promisesNoEffect() && isApplied:
		l.report("refused but applied", t, "%q", final.body)
	}

	reads := append(t.reads, final.body)
	for i, later := range reads[1:] {
		if !strings.HasPrefix(later, reads[i]) {
			l.report("read rolled back", t, "%q, then %q", reads[i], later)
		}
	}
}
