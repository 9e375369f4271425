package main

import (
	"fmt"
	"log"
	"slices"
	"sync"
	"syscall"
	"time"

	"quorate.test/server/tests/rig"
)

const (
	outage = 5 * time.Second

	writeRow      = "1 caller, write, p50"
	readRow       = "1 caller, linearizable read, p50"
	manyWritesRow = "64 callers, 64 repositories, writes"
	manyReadsRow  = "64 callers, 64 repositories, reads"
	killRow       = "gap after SIGKILL"
	outageRow     = "gap in a database outage of 5 s"
)

var workloads = []workload{
	{writeRow, 1, 1, false},
	{readRow, 1, 1, true},
	{manyWritesRow, manyCallers, manyCallers, false},
	{manyReadsRow, manyCallers, manyCallers, true},
	{"64 callers, 1 repository, writes (service: serially)", manyCallers, 1, false},
	{"64 callers, 1 repository, reads", manyCallers, 1, true},
}

var faults = []struct {
	name   string
	signal syscall.Signal
}{{killRow, syscall.SIGKILL}, {"gap after SIGSTOP", syscall.SIGSTOP}}

func workloadNames() (names []string) {
	for _, w := range workloads {
		names = append(names, w.name)
	}
	return names
}

// rowNames returns the rows of the first table.
func rowNames() []string {
	names := workloadNames()
	for _, fault := range faults {
		names = append(names, trialRows(fault.name)...)
	}
	return slices.Concat(names, trialRows(bulkRows...), []string{ownStartRow, outageRow})
}

// wants returns whether the flags select any of these rows.
func (o options) wants(rows ...string) bool {
	return slices.ContainsFunc(rows, func(row string) bool {
		return o.rows.MatchString(row) && (!o.counts || slices.Contains(o.countedRows(), row))
	})
}

func (o options) workloads() []workload {
	return slices.DeleteFunc(slices.Clone(workloads), func(w workload) bool { return !o.wants(w.name) })
}

// repositoriesNeeded shortens the start of a run that measures only one caller's latency.
func (o options) repositoriesNeeded() int {
	if o.isLoad || o.wants(slices.DeleteFunc(rowNames(), func(row string) bool { return row == writeRow || row == readRow })...) {
		return manyCallers
	}
	return 1
}

type result struct {
	value   float64 // a latency or a gap, in milliseconds
	rate    float64 // calls per second
	calls   int     // that succeeded
	failed  int64
	cpu     map[string]time.Duration // per call, by group of processes
	tallies map[cell]tally           // with -counts
	err     error                    // why there is no figure
}

// results are those of one system, by row.
type results map[string]result

// A cluster has three members, one of which leads repository 0.
type cluster interface {
	// settle waits until all members are in sync.
	settle() (leader int)
	// survivor returns a client whose connection outlives the leader.
	survivor(leader int) client
	memberPids(member int) []int
	startMember(member int)
}

func milliseconds(duration time.Duration) float64 { return duration.Seconds() * 1e3 }

func median[T time.Duration | float64](values []T) T {
	slices.Sort(values)
	return (values[(len(values)-1)/2] + values[len(values)/2]) / 2
}

// fill creates the repositories, and the keys that are read.
func (l *lab) fill(c client, repositories int) { l.fillBy(8, c, repositories) }

func (l *lab) fillBy(fillers int, c client, repositories int) {
	var callers sync.WaitGroup
	for first := range fillers {
		callers.Go(func() {
			for i := first; i < repositories; i += fillers {
				l.wait(repositoryPath(i)+" takes a write", func() bool { return c.write(l.ctx, i, key(i, 0)) == nil })
			}
		})
	}
	callers.Wait()
}

func (l *lab) measureLoad(c client, w workload, groups map[string][]int) result {
	if l.counts && l.ok(nil) {
		return l.measureCounts(c, w, groups)
	}
	return l.measureTimes(c, w, groups)
}

func (l *lab) measureTimes(c client, w workload, groups map[string][]int) result {
	if !l.ok(nil) {
		return result{}
	}
	log.Print("  ", w.name)
	cpu := map[string]time.Duration{}
	for group, pids := range groups {
		cpu[group] = l.cpu(pids)
	}
	var failed failures
	start := time.Now()
	latencies := l.load(c, w, &failed)
	rate := float64(len(latencies)) / time.Since(start).Seconds()
	if len(latencies) == 0 {
		l.fail(fmt.Errorf("%s: no call succeeded", w.name))
		return result{}
	}
	for group, pids := range groups {
		cpu[group] = (l.cpu(pids) - cpu[group]) / time.Duration(len(latencies))
	}
	return result{value: milliseconds(median(latencies)), rate: rate, calls: len(latencies), failed: failed.Load(), cpu: cpu}
}

// trialRows returns the rows of figures that are measured in several trials.
func trialRows(names ...string) (rows []string) {
	for _, name := range names {
		rows = append(rows, name+", p50", name+", max")
	}
	return rows
}

// record sums up trials. If one has failed, the rows show why instead.
func (r results) record(name string, trials []time.Duration, failed *failures, err error) {
	p50 := result{failed: failed.Load(), err: err}
	longest := p50
	if err == nil {
		p50.value = milliseconds(median(trials))
		longest.value = milliseconds(slices.Max(trials))
	}
	r[name+", p50"], r[name+", max"] = p50, longest
}

func (l *lab) measureFailovers(c cluster, r results) {
	for _, fault := range faults {
		if !l.wants(trialRows(fault.name)...) {
			continue
		}
		var gaps []time.Duration
		var failed failures
		for range l.trials {
			leader := c.settle()
			pids := c.memberPids(leader)
			gap := l.gap(c.survivor(leader), &failed, func() { rig.Signal(fault.signal, pids...) })
			if fault.signal == syscall.SIGSTOP {
				l.sleep(rig.PauseMax)
				rig.Signal(syscall.SIGCONT, pids...)
			} else {
				c.startMember(leader)
			}
			if !l.ok(nil) {
				return
			}
			log.Printf("  %s of member %d: %.0f ms", fault.name, leader+1, milliseconds(gap))
			gaps = append(gaps, gap)
		}
		r.record(fault.name, gaps, &failed, nil)
	}
}

func measureService(l *lab, r results) {
	l.start("service", l.service, l.Directory, l.address(0))
	c := l.connect(l.remote(0), servicePut, serviceGet)
	l.fill(c, l.repositoriesNeeded())
	for _, w := range l.workloads() {
		// Behind a sidecar the writes of one repository are serial.
		if !w.reads {
			w.callers = w.repositories
		}
		r[w.name] = l.measureLoad(c, w, map[string][]int{"service": l.pids("service")})
	}
}
