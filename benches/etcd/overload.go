package main

// The scenarios of -load. Each gets a new cluster, because one that has collapsed may not recover.

import (
	"context"
	"fmt"
	"log"
	"slices"
	"sync"
	"syscall"
	"time"

	"quorate.test/server/tests/rig"
)

// A stage is a running cluster of any system.
type stage struct {
	*lab
	cluster
	quorate      *quorate // nil with etcd
	client       client
	leader       int
	repositories int
	note         func(row, format string, values ...any)
}

type scenario struct {
	name    string
	systems []string
	// The service's capacity, where that is to be the bottleneck.
	service []string
	play    func(stage)
}

var (
	reexecuting = []string{"former", "sidecars"}
	replicating = []string{"etcd", "former", "sidecars", "files"}
	scenarios   = []scenario{
		{"overload", replicating, nil, stage.overload},
		{"pausing replica", replicating, nil, stage.pauseReplica},
		{"shedding service", reexecuting, []string{"--workers", "16", "--takes", "40", "--sheds"}, stage.shed},
		{"busy reader", reexecuting, []string{"--workers", "8", "--takes", "10"}, stage.readBusily},
		{"restart", reexecuting, nil, stage.restart},
		{"killed node", reexecuting, nil, stage.killNode},
		{"git", []string{"files"}, nil, stage.runGit},
	}
)

func scenarioNames() (names []string) {
	for _, s := range scenarios {
		names = append(names, s.name)
	}
	return names
}

func startStage(l *lab, system string) stage {
	s := stage{lab: l, repositories: manyCallers}
	m := withSidecars
	switch system {
	case "etcd":
		e := startEtcd(l)
		l.fill(e.clients[0], s.repositories)
		s.cluster = e
		s.leader = e.settle()
		s.client = e.clients[s.leader]
		return s
	case "former":
		l.binary = l.former
	case "sidecars":
		if slices.Contains(l.serviceFlags, "--sheds") {
			l.sidecarFlags = []string{"--refusal", "no worker is free"}
		}
	case "files":
		m = withFiles
	}
	s.quorate = startQuorate(l, m)
	s.cluster = s.quorate
	s.client = s.quorate.router
	s.repositories = s.quorate.repositories
	l.fill(s.client, s.repositories)
	s.leader = s.settle()
	return s
}

func (o options) measureOverload(ctx context.Context, selected []system) {
	header := []string{""}
	for _, s := range selected {
		header = append(header, s.title)
	}
	var rows [][]string
	for _, played := range scenarios {
		for column, s := range selected {
			if !o.wants(played.name) || !slices.Contains(played.systems, s.name) || ctx.Err() != nil {
				continue
			}
			note := func(row, format string, values ...any) {
				row = played.name + ": " + row
				i := slices.IndexFunc(rows, func(cells []string) bool { return cells[0] == row })
				if i < 0 {
					i = len(rows)
					rows = append(rows, append([]string{row}, slices.Repeat([]string{absent}, len(selected))...))
				}
				rows[i][column+1] = fmt.Sprintf(format, values...)
				log.Print("  ", row, ": ", rows[i][column+1])
			}
			_, err := o.run(ctx, s.title, func(l *lab, _ results) {
				l.serviceFlags = played.service
				on := startStage(l, s.name)
				on.note = func(row, format string, values ...any) {
					if l.ok(nil) {
						note(row, format, values...)
					}
				}
				played.play(on)
			})
			if err != nil {
				log.Print(err)
				note("given up", "yes")
			}
		}
	}
	printTable(header, rows)
}

// noteRemedies reports what quorate does from now until the returned function is called.
func (s stage) noteRemedies() func() {
	if s.quorate == nil {
		return func() {}
	}
	elections := s.quorate.elections()
	snapshots := s.quorate.snapshots()
	return func() {
		s.note("elections, snapshots", "%d, %d", s.quorate.elections()-elections, s.quorate.snapshots()-snapshots)
	}
}

func (s stage) overload() {
	defer s.noteRemedies()()
	capacity := s.measureTimes(s.client, workload{"capacity", manyCallers, s.repositories, false}, nil).rate
	s.note("capacity", "%.0f /s", capacity)
	peakMemory := func() (kilobytes float64) {
		for _, pid := range s.pids(supervisors[0], etcdMembers[s.leader]) {
			kilobytes += float64(rig.StatusField(pid, "VmHWM"))
		}
		return kilobytes
	}
	usual := peakMemory()

	writes := demand{repositories: s.repositories}
	for _, times := range []float64{2, 5} {
		// The queues fill in the first second.
		got := s.offer(s.client, writes, phase{times * capacity, time.Second}, phase{times * capacity, s.duration}, phase{times * capacity, time.Second})
		s.note(fmt.Sprintf("goodput at %v times the capacity", times), "%.2f", got[1].goodput()/capacity)
	}
	s.note("peak memory of the router or leader, to the usual", "%.1f", peakMemory()/usual)

	writes.retries = 2
	got := s.offer(s.client, writes, phase{2 * capacity, s.duration}, phase{capacity / 2, 3 * time.Second}, phase{capacity / 2, s.duration})
	s.note("half load that succeeds 3 s after a burst with retries", "%.1f %%", got[2].percent())
}

func (s stage) pauseReplica() {
	const pause, period = 150 * time.Millisecond, 500 * time.Millisecond
	light := phase{50, s.duration}
	p99 := func() time.Duration { return s.offer(s.client, demand{repositories: 1}, light, light)[1].p99() }
	calm := p99()

	pids := s.memberPids((s.leader + 1) % len(nodes))
	var pausing sync.WaitGroup
	pausing.Go(func() {
		for range 2 * s.duration / period {
			rig.Signal(syscall.SIGSTOP, pids...)
			s.sleep(pause)
			rig.Signal(syscall.SIGCONT, pids...)
			s.sleep(period - pause)
		}
	})
	disturbed := p99()
	pausing.Wait()
	s.note("p99, to the calm one", "%.1f (%.0f to %.0f ms)", disturbed.Seconds()/calm.Seconds(), milliseconds(disturbed), milliseconds(calm))
}

func (s stage) shed() {
	defer s.noteRemedies()()
	const capacity = 16 / 0.040 // its workers, and the seconds of a call
	twice := phase{2 * capacity, s.duration}
	s.note("goodput at twice the capacity", "%.2f", s.offer(s.client, demand{repositories: s.repositories}, twice, twice)[1].goodput()/capacity)
}

func (s stage) readBusily() {
	defer s.noteRemedies()()
	var reader sync.WaitGroup
	reader.Go(func() { s.offer(s.client, demand{repositories: 1, reads: true}, phase{3000, 2 * s.duration}) })
	quiet := s.offer(s.client, demand{first: 1, repositories: s.repositories - 1}, phase{30, 2 * s.duration})
	reader.Wait()
	s.note("writes to other repositories that succeed", "%.1f %%", quiet[0].percent())
}
