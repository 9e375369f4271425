package main

// A history without faults, takeovers or acknowledged calls has no anomaly either. So each run must reach a minimum of them.

import (
	"fmt"
	"time"
)

const (
	// faultsMin covers the essential faults of files mode.
	faultsMin    = 8
	takeoversMin = 2
	// overtimeMax is how long faults go on for a run that lacks takeovers or calls.
	overtimeMax = 5 * time.Minute
)

// A tally counts what a run has exercised. Only acknowledged writes and reads count.
type tally struct{ faults, takeovers, writes, reads int }

func (t tally) String() string {
	return fmt.Sprintf("%d faults, %d takeovers, %d writes, %d reads", t.faults, t.takeovers, t.writes, t.reads)
}

func (t tally) since(before tally) tally {
	return tally{t.faults - before.faults, t.takeovers - before.takeovers, t.writes - before.writes, t.reads - before.reads}
}

func (t tally) reaches(minimum tally) bool {
	surplus := t.since(minimum)
	return min(surplus.faults, surplus.takeovers, surplus.writes, surplus.reads) >= 0
}

func (t tally) check(minimum tally) []violation {
	if t.reaches(minimum) {
		return nil
	}
	return []violation{{"too little exercised", fmt.Sprintf("%v; the minimum is %v", t, minimum)}}
}

// total counts from the start of the cluster.
func (n *nemesis) total() tally {
	total := n.served()
	total.faults = n.count
	total.takeovers = len(n.logged("has taken over as primary"))
	return total
}

func (c *clients) served() (calls tally) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, o := range c.ops {
		if o.Outcome == ok && o.isWrite() {
			calls.writes++
		} else if o.Outcome == ok {
			calls.reads++
		}
	}
	return calls
}

func (p *progress) served() tally {
	p.mu.Lock()
	defer p.mu.Unlock()
	return tally{writes: p.counts[acknowledgedWrites] + p.counts[swaps], reads: p.counts[reads]}
}
