package main

// The failover of a node that is the primary of many active repositories.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"slices"
	"sync"
	"syscall"
	"time"

	"quorate.test/server/tests/rig"
)

const (
	bulkRepositories = 1000 // at most one page of the API
	roundTimeout     = 30 * time.Second
	// Few callers complete the takeovers after a planned move, so that those overload no node.
	warmingCallers = 16
	// The same node is killed each time, so that neither survivor has an election penalty.
	victim = 0

	steadyRoundRow   = "1000 repositories, 64 at a time, round without a fault"
	longestWriteRow  = "1000 repositories, 64 at a time, longest write in a failover"
	failoverRoundRow = "1000 repositories, 64 at a time, round after the kill"
	burstRow         = "1000 repositories, all at once, round after the kill"
)

var bulkRows = []string{steadyRoundRow, longestWriteRow, failoverRoundRow, burstRow}

// measureBulkFailovers comes last, because an overloaded cluster may not recover. That ends only these rows.
func (q *quorate) measureBulkFailovers(r results) {
	if !q.wants(trialRows(bulkRows...)...) {
		return
	}
	log.Print("  creating ", bulkRepositories, " repositories")
	q.fill(q.router, bulkRepositories)
	var err error
	if q.wants(trialRows(steadyRoundRow, longestWriteRow, failoverRoundRow)...) {
		var t bulkTrials
		err = q.runBulkTrials(&t, manyCallers)
		r.record(steadyRoundRow, t.steady, &t.failedBefore, err)
		r.record(longestWriteRow, t.longest, &t.failed, err)
		r.record(failoverRoundRow, t.failover, &t.failed, err)
	}
	if q.wants(trialRows(burstRow)...) && err == nil {
		var t bulkTrials
		err = q.runBulkTrials(&t, bulkRepositories)
		r.record(burstRow, t.failover, &t.failed, err)
	}
}

type bulkTrials struct {
	steady, longest, failover []time.Duration
	failedBefore, failed      failures
}

func (q quorate) runBulkTrials(t *bulkTrials, callersAfterKill int) error {
	// A wait that times out here must not discard the other rows of the run.
	q.lab = new(*q.lab)
	q.ctx, q.fail = context.WithCancelCause(q.ctx)
	defer q.fail(nil)

	for range q.trials {
		q.movePrimaries(victim)
		q.startRound(make(slots, warmingCallers), bulkRepositories, &t.failedBefore).wait()
		callers := make(slots, manyCallers)
		steady := q.startRound(callers, bulkRepositories, &t.failedBefore).wait()
		if steady >= roundTimeout || !q.leadsAll(victim) {
			return cmp.Or(context.Cause(q.ctx), errors.New("unstable before the kill"))
		}

		// The kill interrupts a write of each caller.
		pids := q.memberPids(victim)
		interrupted := q.startRound(callers, 2*manyCallers, &t.failed)
		rig.Signal(syscall.SIGKILL, pids...)
		if callersAfterKill != manyCallers {
			callers = make(slots, callersAfterKill)
		}
		after := q.startRound(callers, bulkRepositories, &t.failed)
		failover := after.wait()
		interrupted.wait()
		if failover >= roundTimeout {
			return fmt.Errorf("a failover took over %v", roundTimeout)
		}
		q.startMember(victim)

		longest := slices.Max(slices.Concat(interrupted.writes, after.writes))
		log.Printf("  a round takes %.0f ms; after the kill, %d at a time, %.0f ms, and the longest write %.0f ms",
			milliseconds(steady), callersAfterKill, milliseconds(failover), milliseconds(longest))
		t.steady = append(t.steady, steady)
		t.longest = append(t.longest, longest)
		t.failover = append(t.failover, failover)
	}
	return context.Cause(q.ctx)
}

// slots limit the writes in flight.
type slots chan struct{}

// A round writes once to each repository, and retries until that is acknowledged.
type round struct {
	start   time.Time
	running sync.WaitGroup
	writes  []time.Duration
}

// startRound returns when the last write has begun.
func (q *quorate) startRound(callers slots, repositories int, failed *failures) *round {
	r := &round{start: time.Now(), writes: make([]time.Duration, repositories)}
	for repository := range repositories {
		callers <- struct{}{}
		r.running.Go(func() {
			ctx, cancel := context.WithDeadline(q.ctx, r.start.Add(roundTimeout))
			defer cancel()
			began := time.Now()
			for ctx.Err() == nil {
				err := q.router.write(ctx, repository, key(repository, 0))
				if err == nil {
					break
				}
				failed.record(err)
			}
			r.writes[repository] = time.Since(began)
			<-callers
		})
	}
	return r
}

func (r *round) wait() time.Duration {
	r.running.Wait()
	return time.Since(r.start)
}

// allInSync returns whether a query lists all repositories, each with all replicas healthy and up to date.
func (q *quorate) allInSync(query string) bool {
	var page struct{ Repositories []struct{ Healthy []string } }
	ok := q.get(supervisors[1], fmt.Sprint("repositories?limit=", bulkRepositories, query), &page)
	for _, repository := range page.Repositories {
		ok = ok && len(repository.Healthy) == len(nodes)
	}
	return ok && len(page.Repositories) == bulkRepositories
}

func (q *quorate) leadsAll(member int) bool { return q.allInSync("&primary=" + nodes[member]) }

// movePrimaries makes one node the primary of all repositories.
func (q *quorate) movePrimaries(member int) {
	q.wait("all repositories are in sync", func() bool { return q.allInSync("") })
	others := slices.Delete(slices.Clone(nodes), member, member+1)
	for _, node := range others {
		q.command("priority", node, "0", "--yes")
	}
	for _, node := range others {
		q.command("drain", node, "--wait", "--wait-timeout", fmt.Sprint(waitTimeout.Seconds(), "s"), "--yes")
		q.command("undrain", node, "--yes")
	}
	q.wait(nodes[member]+" leads all repositories", func() bool { return q.leadsAll(member) })
	for _, node := range others {
		q.command("priority", node, "100", "--yes")
	}
}
