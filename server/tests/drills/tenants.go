package main

// The load of the drills `growth` and `patroni`: writes to random tenants, each read back through another router.

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

const (
	writers     = 4
	writerPause = 100 * time.Millisecond
)

type tenants struct {
	*cluster
	*ledger
	client  client
	names   []string
	sizes   map[string]int // by tenant: its large notes
	alive   []string       // nodes
	stopped atomic.Bool
	running sync.WaitGroup
}

func (c *cluster) addTenants(sizes map[string]int) *tenants {
	t := &tenants{cluster: c, ledger: newLedger(), client: c.connect(), names: slices.Sorted(maps.Keys(sizes)), sizes: sizes, alive: nodes}
	for _, tenant := range t.names {
		t.operate("repo", "add", tenant)
		t.client.upload(tenant, sizes[tenant], 1, nil)
	}
	t.awaitSync(t.names...)
	return t
}

func (t *tenants) awaitSync(names ...string) {
	for _, tenant := range names {
		wait(tenant+" is in sync", func() bool { return t.isInSync(tenant) })
	}
}

func (t *tenants) startWriters() {
	for range writers {
		t.running.Go(func() {
			for !t.stopped.Load() {
				t.writeAndRead(t.names[rand.N(len(t.names))])
				time.Sleep(writerPause)
			}
		})
	}
}

func (t *tenants) writeAndRead(tenant string) {
	number := t.nextNumber()
	start := time.Now()
	written, err := t.client.insert(number, tenant, strconv.Itoa(number))
	if err == nil {
		err = t.client.read(number+1, tenant, written.id)
	}
	t.recordLatency(start)
	t.record(tenant, written, err)
}

// reportCalls demands that there were calls and that none has failed. It returns the longest time of a write with its read.
func (t *tenants) reportCalls(start time.Time) time.Duration {
	calls := t.latenciesSince(start)
	say("%d writes and reads, longest %.2f s", calls.count, calls.longest.Seconds())
	check(t.takeFailures())
	if calls.count == 0 {
		fail("no call has ended")
	}
	return calls.longest
}

// finish stops the writers, and demands that each tenant has three replicas with exactly the acknowledged writes.
func (t *tenants) finish() {
	t.stopped.Store(true)
	t.running.Wait()
	check(t.takeFailures())

	total := 0
	for _, tenant := range t.names {
		t.awaitSync(tenant)
		hosts := slices.DeleteFunc(slices.Clone(t.alive), func(node string) bool { return t.largeNotes(node, tenant) == 0 })
		if len(hosts) != replicationFactor {
			fail("%s is on %v", tenant, hosts)
		}
		acknowledged := t.acknowledged(tenant)
		total += len(acknowledged)
		for _, node := range hosts {
			stored := t.smallNotes(node, tenant)
			large := t.largeNotes(node, tenant)
			if lost, _ := damage(acknowledged, stored); lost > 0 || len(stored) != len(acknowledged) || large != t.sizes[tenant] {
				fail("%s on %s: %d of %d notes, %d lost, %d of %d large", tenant, node, len(stored), len(acknowledged), lost, large, t.sizes[tenant])
			}
		}
	}
	say("all replicas have the %d acknowledged writes", total)
}
