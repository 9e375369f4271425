package main

// Records what `status` says at each supervisor, and compares it with what clients have experienced.

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// reportedWithin is how long calls may wait while `status` says that all repositories can be written.
	reportedWithin = 5 * time.Second
	// clearedWithin is how long `status` may report a stall while all calls are served.
	clearedWithin = 8 * time.Second
	// droppedWithin is how long a replica may count as up to date after a fault has changed its disk.
	droppedWithin = 10 * time.Second
	// A status that gives a higher age says nothing about the present calls.
	reportAgeMax = 2 * time.Second
	// A call or a request for the status that takes longer shows a fault or an overloaded machine.
	prompt = time.Second
)

// A report is one response to a request for the status.
type report struct {
	supervisor  string
	asked, done time.Duration

	Source string // empty without a response
	AgeMs  int64  `json:"age_ms"`
	Data   struct {
		Level, Headline string
		Problems        []struct{ Text string }
	}
}

// readAt is when the supervisor has read what it reports. On a busy machine that can be long ago, and the report says so.
func (r report) readAt() time.Duration { return r.asked - time.Duration(r.AgeMs)*time.Millisecond }

// isCurrent is whether the supervisor runs, gets the CPU, and reaches the database.
func (r report) isCurrent() bool { return r.Source == "memory" && r.done-r.readAt() < reportAgeMax }

func (r report) saysWritable() bool {
	return r.Data.Headline == fmt.Sprintf("%d repositories can be written.", len(repositories))
}

func (r report) saysStalled(path string) bool {
	return strings.Contains(fmt.Sprint(r.Data.Problems), "Calls to "+path+" are stalled")
}

func (r report) String() string {
	return fmt.Sprintf("%s %s, %d ms old: %v", clock(r.asked), r.supervisor, r.AgeMs, r.Data)
}

// A monitor keeps asking each supervisor.
type monitor struct {
	stopped atomic.Bool
	running sync.WaitGroup

	mu      sync.Mutex
	reports []report
}

func (c *cluster) startMonitor(file io.Writer) *monitor {
	m := &monitor{}
	for _, supervisor := range supervisors {
		m.running.Go(func() {
			for ; !m.stopped.Load(); time.Sleep(prompt / 2) {
				r := report{supervisor: supervisor, asked: now()}
				_ = c.Get(supervisor, "status", deadline, &r)
				r.done = now()

				m.mu.Lock()
				m.reports = append(m.reports, r)
				fmt.Fprintln(file, r)
				m.mu.Unlock()
			}
		})
	}
	return m
}

// awaitAll waits until each supervisor has given a new report of this kind.
func (m *monitor) awaitAll(what string, is func(report) bool) {
	began := now()
	for _, supervisor := range supervisors {
		mustAwait(supervisor+" reports "+what, func() bool {
			m.mu.Lock()
			defer m.mu.Unlock()
			return slices.ContainsFunc(m.reports, func(r report) bool { return r.supervisor == supervisor && r.asked > began && is(r) })
		})
	}
}

func (m *monitor) stop() []report {
	m.stopped.Store(true)
	m.running.Wait()
	return m.reports
}

// checkReports takes the calls of one repository. It also returns the number of reports that had to show a stall.
func checkReports(path string, ops []*op, reports []report) (found []violation, due int) {
	wasCurrent := func(supervisor string, from, until time.Duration) bool {
		return !slices.ContainsFunc(reports, func(r report) bool {
			return r.supervisor == supervisor && r.done >= from && r.asked <= until && !r.isCurrent()
		})
	}
	for _, r := range reports {
		if !r.isCurrent() {
			continue
		}

		// The cluster may have recovered before its clients notice.
		from, until := r.readAt()-reportedWithin, r.done+2*prompt
		isServed := func(o *op) bool { return o.isWrite() && o.isAnswered() && o.Return >= from && o.Return <= until }
		waits := func(o *op) bool {
			return o.isWrite() && o.Call <= from && o.Return >= until && len(o.Routers) == 1 && wasCurrent(o.Routers[0], from, until)
		}
		if i := slices.IndexFunc(ops, waits); i >= 0 && !slices.ContainsFunc(ops, isServed) {
			if due++; r.saysWritable() {
				found = append(found, violation{"stall not reported", fmt.Sprintf("%s, during %s", r, ops[i])})
			}
		}

		if r.saysStalled(path) && wereAllServed(ops, r.readAt()-clearedWithin, r.done) {
			found = append(found, violation{"false alarm", r.String()})
		}
	}
	return found, due
}

// wereAllServed is whether there were calls in this time, and all had a prompt response.
func wereAllServed(ops []*op, from, until time.Duration) bool {
	hasCalls := false
	for _, o := range ops {
		if o.Return < from || o.Call > until || o.Outcome == abandoned {
			continue
		}
		if !o.isAnswered() || o.Return-o.Call > prompt {
			return false
		}
		hasCalls = true
	}
	return hasCalls
}

// failDigests stops a repository in a way that no health check and no record shows: only its primary passes a verification.
func (n *nemesis) failDigests(w cast) (any, func()) {
	replicas := except(nodes, n.records()[w.repository].Primary)
	each(replicas, func(node string) { n.disk(node).set(failsDigestOf + w.repository) })
	var verifying sync.WaitGroup
	// It may well fail.
	verifying.Go(func() { _, _ = n.quorate("verify", w.repository) })
	// Long enough for reports to be due.
	time.Sleep(reportedWithin + 4*prompt)
	return w.repository, func() {
		each(replicas, func(node string) { n.disk(node).unset(failsDigestOf + w.repository) })
		verifying.Wait()
	}
}
