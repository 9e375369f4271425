package main

// The failover of a node that is the primary of many active repositories.

import (
	"errors"
	"fmt"
	"log"
	"slices"
	"sync"
	"syscall"
	"time"
)

const (
	bulkRepositories = 1000 // at most one page of the API
	bulkInterval     = time.Second
	// bulkAttempts bounds the repeats of a trial in which a node was voted down too early.
	bulkAttempts = 3
)

type bulkScenario struct {
	name string
	// In a burst all callers write at once, instead of waiting for their turn.
	kills, bursts bool
}

var bulkScenarios = []bulkScenario{
	{name: "1000 repositories, failover, longest paced write", kills: true},
	{name: "1000 repositories, failover, until all are written", kills: true, bursts: true},
	{name: "1000 repositories, no fault, until all are written", bursts: true},
}

func (q *quorate) measureBulkFailovers(r results) {
	fill := sync.OnceFunc(func() { q.fill(q.router, bulkRepositories) })
	for _, s := range bulkScenarios {
		q.measureTrials(r, s.name, func(failed *failures) time.Duration {
			fill()
			// Always the same node, so that neither survivor has an election penalty.
			const member = 0
			for range bulkAttempts {
				q.movePrimaries(member)
				if gap, isValid := q.bulkGap(s, member, failed); isValid || !q.ok(nil) {
					return gap
				}
				log.Print("  the load alone has moved a primary or outdated a replica; repeating the trial")
			}
			q.fail(errors.New(s.name + ": the cluster is not stable under this load"))
			return 0
		})
	}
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
	q.wait(nodes[member]+" leads all repositories", func() bool { return q.leadsAll(member) })
	for _, node := range others {
		q.command("priority", node, "100", "--yes")
	}
}

// bulkGap runs one trial, which is valid if the member leads all repositories under the load.
func (q *quorate) bulkGap(s bulkScenario, member int, failed *failures) (gap time.Duration, isValid bool) {
	type write struct{ began, acknowledged time.Time }
	var mutex sync.Mutex
	writes := make([][]write, bulkRepositories)
	awaitWrites := func(since time.Time) {
		q.wait("all repositories are written", func() bool {
			mutex.Lock()
			defer mutex.Unlock()
			return !slices.ContainsFunc(writes, func(w []write) bool { return len(w) == 0 || w[len(w)-1].began.Before(since) })
		})
	}

	start := time.Now()
	burst, end := make(chan struct{}), make(chan struct{})
	var callers sync.WaitGroup
	for repository := range bulkRepositories {
		callers.Go(func() {
			phase := bulkInterval * time.Duration(repository) / bulkRepositories
			for n, burst := 0, burst; ; n++ {
				select {
				case <-time.After(bulkInterval - (time.Since(start)+phase)%bulkInterval):
				case <-burst:
					burst = nil
				case <-end:
					return
				}
				began := time.Now()
				for q.ok(nil) {
					err := q.router.write(q.ctx, repository, key(repository, n))
					if err == nil {
						break
					}
					failed.record(err)
				}
				mutex.Lock()
				writes[repository] = append(writes[repository], write{began, time.Now()})
				mutex.Unlock()
			}
		})
	}
	stop := func() {
		close(end)
		callers.Wait()
	}

	// The first round completes the takeovers of movePrimaries, and the second is steady.
	awaitWrites(start)
	steady, before := time.Now(), q.router.writes.Load()
	awaitWrites(steady)
	log.Printf("  %.0f writes/s", float64(q.router.writes.Load()-before)/time.Since(steady).Seconds())
	if !q.leadsAll(member) {
		stop()
		return 0, false
	}

	if s.kills {
		signalAll(syscall.SIGKILL, q.memberPids(member))
		defer q.startMember(member)
	}
	fault := time.Now()
	if s.bursts {
		close(burst)
	}
	awaitWrites(fault)
	stop()

	for _, ofRepository := range writes {
		for _, w := range ofRepository {
			// The response to an earlier write may have come from the dead node.
			if s.bursts && !w.began.Before(fault) {
				gap = max(gap, w.acknowledged.Sub(fault))
				break
			} else if !s.bursts && w.acknowledged.After(fault) {
				gap = max(gap, w.acknowledged.Sub(w.began))
			}
		}
	}
	return gap, true
}
