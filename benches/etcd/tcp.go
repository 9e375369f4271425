package main

// With -tcp a program runs twice, alone and behind sidecars that replicate its files. The two are measured in turns.

import (
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"slices"
	"strconv"
	"syscall"
	"time"

	"quorate.test/server/tests/rig"
)

const (
	listenerPort, alonePort, aloneSSHPort = 0, 1, 2

	aloneName = "alone"
	// tcpSteadyWrites must succeed before and after a fault.
	tcpSteadyWrites = 10
)

// A tcpFault hits the primary. Its target bounds the gap beyond the program's own start.
type tcpFault struct {
	name   string
	target time.Duration
	// lasts is its least duration. After a shorter silence, supervisors would lengthen the node's timeout.
	lasts time.Duration
	begin func(q *quorate, member int) (heal func())
}

var tcpFaults = []tcpFault{
	{killRow, 150 * time.Millisecond, 0, (*quorate).killMember},
	{"gap after SIGSTOP", 2 * time.Second, rig.PauseMax + time.Second, (*quorate).freezeMember},
	{"gap after a partition", 2 * time.Second, rig.PauseMax + time.Second, (*quorate).isolateMember},
}

func (q *quorate) killMember(member int) (heal func()) {
	rig.Signal(syscall.SIGKILL, q.memberPids(member)...)
	return func() { q.startMember(member) }
}

func (q *quorate) freezeMember(member int) (heal func()) {
	pids := q.memberPids(member)
	rig.Signal(syscall.SIGSTOP, pids...)
	return func() { rig.Signal(syscall.SIGCONT, pids...) }
}

func (p tcpProgram) row(name string) string { return p.name + ", " + name }

func tcpRows(programs ...tcpProgram) (rows []string) {
	for _, p := range programs {
		for _, load := range p.loads {
			rows = append(rows, p.row(load.name))
		}
		for _, fault := range tcpFaults {
			rows = append(rows, p.row(fault.name))
		}
	}
	return rows
}

func (o options) measureTCP(ctx context.Context) {
	var loads, gaps [][]string
	for _, program := range tcpPrograms {
		if !o.wants(tcpRows(program)...) {
			continue
		}
		fmt.Println(must(version(program.executable)))
		must(o.run(ctx, program.name, func(l *lab, _ results) {
			l.program = &program
			pair := startTCPPair(l)
			// Faults come first: after the loads the two would start from different amounts of data.
			for _, fault := range tcpFaults {
				if l.ok(nil) && l.wants(program.row(fault.name)) {
					gaps = append(gaps, pair.compareGaps(fault))
				}
			}
			for _, load := range program.loads {
				if l.ok(nil) && l.wants(program.row(load.name)) {
					loads = append(loads, pair.compareLoads(load))
				}
			}
		}))
	}
	printTable([]string{"", "alone", "replicated", "ratio (quartiles)", "target"}, loads)
	printTable([]string{"", "own start, p50", "gap, p50", "difference, p50", "difference, max", "target"}, gaps)
}

// A tcpPair is the cluster, and the same program alone.
type tcpPair struct {
	*quorate
	alone, replicated tcpClient
}

func startTCPPair(l *lab) *tcpPair {
	p := &tcpPair{quorate: startQuorate(l, withFiles)}
	_, err := l.CLI(l.ctx, l.binary, supervisors, "repo", "add", repositoryPath(0), "--reason", "benchmark", "--yes")
	l.ok(err)
	p.replicated = l.program.connect(l, l.address(listenerPort))

	l.ok(os.Mkdir(l.Path(aloneName), 0o700))
	p.startAlone()
	p.alone = l.program.connect(l, p.aloneAddress())
	return p
}

func (p *tcpPair) aloneAddress() string { return rig.Host("127.0.0.1").Address(p.port + alonePort) }

// startAlone returns when the port is open. A client's backoff would count as a part of the start.
func (p *tcpPair) startAlone() {
	p.start(aloneName, p.program.command(p.lab, p.Path(aloneName), strconv.Itoa(p.port+alonePort), strconv.Itoa(p.port+aloneSSHPort))...)
	p.poll(func() error {
		connection, err := net.Dial("tcp", p.aloneAddress())
		if err != nil {
			return err
		}
		return connection.Close()
	})
}

// poll repeats an attempt until it succeeds, often enough for a measurement.
func (l *lab) poll(attempt func() error) {
	for start := time.Now(); l.ok(l.CheckRunning()); l.sleep(retryPause) {
		if err := attempt(); err == nil {
			return
		} else if time.Since(start) > waitTimeout {
			l.fail(err)
		}
	}
}

// ownStart kills the program that runs alone, and returns the time from its start to an acknowledged write.
func (p *tcpPair) ownStart() time.Duration {
	rig.Signal(syscall.SIGKILL, rig.Descendants(p.pids(aloneName)...)...)
	p.stop(aloneName)
	start := time.Now()
	p.startAlone()
	p.poll(p.alone.write)
	return time.Since(start)
}

func (p *tcpPair) failover(fault tcpFault) time.Duration {
	primary := p.settle()
	var heal func()
	var began time.Time
	gap := p.gapOf(func(int) error { return p.replicated.write() }, tcpSteadyWrites, new(failures), func() {
		heal = fault.begin(p.quorate, primary)
		began = time.Now()
	})
	p.sleep(fault.lasts - time.Since(began))
	heal()
	// The catch-up must not slow down the next measurement.
	p.settle()
	return gap
}

func (p *tcpPair) compareGaps(fault tcpFault) (row []string) {
	var starts, gaps, differences []time.Duration
	for range p.trials {
		start := p.ownStart()
		gap := p.failover(fault)
		if !p.ok(nil) {
			return nil
		}
		log.Printf("  %s: %.0f ms, own start: %.0f ms", fault.name, milliseconds(gap), milliseconds(start))
		starts = append(starts, start)
		gaps = append(gaps, gap)
		differences = append(differences, gap-start)
	}
	row = []string{p.program.row(fault.name)}
	for _, figure := range []time.Duration{median(starts), median(gaps), median(differences), slices.Max(differences), fault.target} {
		row = append(row, fmt.Sprintf("%.0f ms", milliseconds(figure)))
	}
	return row
}

// compareLoads lets each side go first once in a trial.
func (p *tcpPair) compareLoads(load tcpLoad) (row []string) {
	log.Print("  ", load.name)
	p.settle()
	turnAlone := load.prepare(p.lab, p.alone)
	turnReplicated := load.prepare(p.lab, p.replicated)
	var alone, replicated []float64
	for range p.trials {
		alone = append(alone, turnAlone())
		replicated = append(replicated, turnReplicated(), turnReplicated())
		alone = append(alone, turnAlone())
	}
	ratios := quartiles(replicated, alone)
	return []string{p.program.row(load.name), fmt.Sprintf(load.format, median(alone)), fmt.Sprintf(load.format, median(replicated)), ratios, load.target}
}
