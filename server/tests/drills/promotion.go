package main

// The leader of PostgreSQL dies. Just before, a node dies and a primary is switched over, and no asynchronous standby receives those commits.
// The node returns outdated during the outage. Afterwards another node dies, and the former leader returns.

import (
	"flag"
	"fmt"
	"strconv"
	"strings"
	"time"
)

const switchedTenant, idleTenant = "switched", "idle"

type promotion struct {
	*tenants
	database *patroni
	mode     string // of the standbys
	isSilent bool
	limit    time.Duration

	stepStart time.Time
	slowSteps []string
}

func playPatroni(s setup, arguments []string) {
	standbys := flag.String("standbys", synchronous+","+asynchronous, "the modes to play")
	isSilent := flag.Bool("silent", false, "freezes the leader, so that no connection is reset")
	limit := flag.Duration("limit", 2*time.Second, "for a write and its read")
	parse(arguments)
	modes := strings.Split(*standbys, ",")
	if unknown := except(modes, synchronous, asynchronous); len(unknown) > 0 {
		refuse("-standbys: %q is neither %s nor %s", unknown[0], synchronous, asynchronous)
	}
	require("patroni", "patronictl", "etcd")

	for _, mode := range modes {
		fmt.Println(mode, "standbys")
		s.withCluster(mode, func(c *cluster) {
			p := &promotion{database: c.startWithPatroni(), mode: mode, isSilent: *isSilent, limit: *limit}
			leader := p.database.awaitLeader(machines)
			if mode == asynchronous {
				p.database.makeAsynchronous(leader)
			}
			p.tenants = c.addTenants(map[string]int{mainTenant: 1, switchedTenant: 1, "tenant-1": 1, "tenant-2": 1})
			p.play(leader)
		})
	}
}

func (p *promotion) play(leader string) {
	p.operate("repo", "add", idleTenant)
	p.startWriters()
	p.endStep("without faults")

	node, elections := p.elect(leader)
	successor := p.promote(leader, node, elections)
	node = p.killPrimary()
	p.endStep("%s is killed, and %s takes over", node, p.primary())

	p.database.killFrozen()
	p.startNode(node)
	p.awaitHealthy(node)
	p.database.startMachine(leader)
	p.database.awaitStandbys(successor, p.mode)
	p.endStep("%s returns, and %s as a standby", node, leader)

	p.finish()
	if longest := p.latenciesSince(time.Time{}).longest; longest > p.limit {
		fail("a write and its read took %v, more than %v; slow steps: %q", longest, p.limit, p.slowSteps)
	}
	must(p.quorate("check"))
}

// awaitWrites waits until each tenant has taken a new write through each router.
func (p *promotion) awaitWrites() {
	first := p.nextNumber()
	for _, tenant := range p.names {
		wait(tenant+" is written", func() bool {
			check(p.takeFailures())
			routers := map[int]bool{}
			for _, written := range p.acknowledged(tenant) {
				if number := must(strconv.Atoi(written.body)); number > first {
					routers[number%len(supervisors)] = true
				}
			}
			return len(routers) == len(supervisors)
		})
	}
}

func (p *promotion) endStep(format string, values ...any) {
	say(format, values...)
	p.awaitWrites()
	if p.reportCalls(p.stepStart) > p.limit {
		p.slowSteps = append(p.slowSteps, fmt.Sprintf(format, values...))
	}
	p.stepStart = time.Now()
}

func (p *promotion) killPrimary() string {
	node := p.primary()
	p.killNode(node)
	p.awaitFailover(node)
	p.awaitWrites()
	return node
}

// elect returns the dead node, and the elections that no asynchronous standby has.
func (p *promotion) elect(leader string) (node string, elections []string) {
	p.database.stallAsynchronousStandbys(leader)
	before := p.database.elections(leader)
	node = p.killPrimary()
	other := except(nodes, node, p.explain(switchedTenant).Primary)[0]
	p.operate("switchover", switchedTenant, "--to", other)
	p.endStep("%s is killed, and a primary is switched over to %s", node, other)
	return node, except(p.database.elections(leader), before...)
}

func (p *promotion) promote(leader, node string, elections []string) (successor string) {
	start := time.Now()
	p.database.freezeMachine(leader)
	if !p.isSilent {
		p.database.killFrozen()
	}
	p.startNode(node)
	say("%s is lost, and %s returns outdated", leader, node)
	firstCall := make(chan error, 1)
	go func() {
		_, err := p.client.insert(0, idleTenant, "")
		firstCall <- err
	}()

	successor = p.database.awaitLeader(except(machines, leader))
	say("%s is promoted after %.1f s", successor, since(start))
	lost := except(elections, p.database.elections(successor)...)
	say("%s lacks %d of the last %d elections", successor, len(lost), len(elections))
	expected := map[string]int{synchronous: 0, asynchronous: len(elections)}[p.mode]
	if len(elections) < 2 || len(lost) != expected {
		fail("of the elections %v, %s lacks %v", elections, successor, lost)
	}

	if err := <-firstCall; err != nil {
		fail("the first call of a tenant: %w", err)
	}
	say("the first call of a tenant, which needs the database, ends after %.1f s", since(start))
	p.awaitSync(p.names...)
	p.endStep("all replicas are in sync after %.1f s", since(start))
	return successor
}
