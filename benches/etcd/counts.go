package main

// What one call costs, in events instead of time.

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// rareProbes keep probes out of the counts.
const rareProbes = `health = { sidecar_timeout = "0s", interval = "5s", timeout = "4s", connect_timeout = "4s" }
consensus.voter_ttl = "30s"
consensus.vote_ttl = "30s"`

func (o options) countedRows() []string {
	if o.callgrind {
		// With many callers a call takes seconds, and the count says nothing about a normal run.
		return []string{writeRow, readRow}
	}
	return []string{writeRow, readRow, manyWritesRow, manyReadsRow}
}

// A count is a row of the table, with a counter for each group of processes that it applies to.
type count struct {
	name     string
	counters map[string]counter
}

func everywhere(c counter) map[string]counter {
	return map[string]counter{"etcd": c, "router": c, "sidecars": c}
}

// passes are separate loads, so that expensive counters do not distort the cheap ones.
func (o options) passes() [][]count {
	if o.callgrind {
		return [][]count{{{"instructions", map[string]counter{"router": callgrindInstructions, "sidecars": callgrindInstructions}}}}
	}
	const isAsleep, isSentByTCP = "prev_state & 3", "protocol == 6 && ret > 0"
	mimalloc := callsOf(`^mi_(m|z|re)alloc_aligned$`)
	return [][]count{{
		{"system calls", everywhere(tracepoints("", "raw_syscalls/sys_enter"))},
		{"fsyncs", everywhere(tracepoints("", "syscalls/sys_enter_fsync", "syscalls/sys_enter_fdatasync"))},
		{"TCP sends", everywhere(tracepoints(isSentByTCP, "sock/sock_send_length"))},
		{"thread wake-ups", everywhere(tracepoints(isAsleep, "sched/sched_switch"))},
		{"instructions", everywhere(hardwareInstructions)},
		{"log commits", map[string]counter{"sidecars": callsOf(`5fjall5batch.*10WriteBatch6commit(17h|\.llvm|$)`)}},
		{"messages between sidecars", map[string]counter{"sidecars": callsOf(`7Mailbox7message(17h|\.llvm|$)`)}},
		{"packets, whole system", map[string]counter{"etcd": loopback(packetsColumn), "sidecars": loopback(packetsColumn)}},
		{"bytes, whole system", map[string]counter{"etcd": loopback(bytesColumn), "sidecars": loopback(bytesColumn)}},
	}, {
		{"allocations", map[string]counter{"etcd": etcdAllocations, "router": mimalloc, "sidecars": mimalloc}},
	}}
}

// A pass is one load, with the counters that are attached meanwhile.
type pass struct {
	*lab
	cleanups []func() error
}

func (p *pass) atEnd(cleanup func() error) { p.cleanups = append(p.cleanups, cleanup) }

func (p *pass) end() {
	for _, cleanup := range slices.Backward(p.cleanups) {
		p.ok(cleanup())
	}
}

type cell struct{ row, group string }

// A tally is a figure, or the reason why there is none.
type tally struct {
	value float64
	err   error
}

func rateRow(pass int) string { return fmt.Sprint("(calls/s in pass ", pass+1, ")") }

func (l *lab) measureCounts(c client, w workload, groups map[string][]int) result {
	if l.callgrind {
		// Callgrind translates code when it first runs.
		l.load(c, w, new(failures))
	}
	tallies := map[cell]tally{}
	for i, counts := range l.passes() {
		p := &pass{lab: l}
		readings := map[cell]reading{}
		for _, count := range counts {
			for group, attach := range count.counters {
				if groups[group] == nil {
					continue
				}
				if read, err := attach(p, groups[group]); err != nil {
					tallies[cell{count.name, group}] = tally{err: err}
				} else {
					readings[cell{count.name, group}] = read
				}
			}
		}

		before := readAll(readings)
		load := l.measureTimes(c, w, nil)
		for at, after := range readAll(readings) {
			err := cmp.Or(before[at].err, after.err)
			if load.failed > 0 {
				err = fmt.Errorf("%d calls failed", load.failed)
			}
			tallies[at] = tally{(after.value - before[at].value) / float64(load.calls), err}
			tallies[cell{rateRow(i), at.group}] = tally{value: load.rate}
		}
		p.end()
	}
	return result{tallies: tallies}
}

func readAll(readings map[cell]reading) map[cell]tally {
	tallies := map[cell]tally{}
	for at, read := range readings {
		value, err := read()
		tallies[at] = tally{value, err}
	}
	return tallies
}

func (all report) printCounts(o options) {
	var names, reasons []string
	for i, counts := range o.passes() {
		for _, count := range counts {
			names = append(names, count.name)
		}
		names = append(names, rateRow(i))
	}
	for _, w := range o.workloads() {
		header := []string{"per call: " + strings.TrimSuffix(w.name, ", p50")}
		rows := make([][]string, len(names))
		for _, g := range processGroups {
			tallies := all[g.system][w.name].tallies
			if !slices.ContainsFunc(names, func(name string) bool { return tallies[cell{name, g.group}] != tally{} }) {
				continue
			}
			header = append(header, g.title)
			for i, name := range names {
				text := absent
				switch t, ok := tallies[cell{name, g.group}]; {
				case t.err != nil:
					reasons = append(reasons, fmt.Sprintf("- %s: %v", name, t.err))
				case t.value >= 100:
					text = fmt.Sprintf("%.0f", t.value)
				case ok:
					text = fmt.Sprintf("%.2f", t.value)
				}
				rows[i] = append(rows[i], text)
			}
		}
		printHeader(header...)
		for i, name := range names {
			printRow(slices.Insert(rows[i], 0, name)...)
		}
	}
	if reasons != nil {
		slices.Sort(reasons)
		fmt.Printf("\nNot counted:\n%s\n", strings.Join(slices.Compact(reasons), "\n"))
	}
}
