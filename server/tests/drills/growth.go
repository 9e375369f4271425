package main

// A cluster grows from three nodes to six. Then one dies, one is retired, and a primary moves during a large upload.

import (
	"flag"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"
	"time"
)

const (
	// copiedMax is relative to what must be copied, and unevenMax to the mean of the nodes.
	copiedMax, unevenMax = 1.2, 0.1
	movesTimeout         = 10 * time.Minute
)

// All sizes of a growth are in MB.
type growth struct {
	*tenants
	// necessary is the least that all steps so far had to copy.
	necessary float64
}

func playGrowth(s setup, arguments []string) {
	total := flag.Uint("megabytes", 560, "the size of all tenants")
	parse(arguments)
	s.withCluster("growth", func(c *cluster) {
		c.start()
		// All nodes share one disk here.
		c.operate("settings", "watermark=100", "rebuild_delay=5s")
		g := &growth{tenants: c.addTenants(skewedSizes(*total))}
		// The first imports were of empty tenants.
		for _, node := range nodes {
			check(os.RemoveAll(c.Path(node, "imported")))
		}

		g.startWriters()
		g.measure("three nodes join", g.join)
		g.measure("g2 dies", func() float64 { return g.lose("g2") })
		g.measure("g1 is retired", func() float64 { return g.retire("g1") })
		fmt.Printf("in all: %.2f times what was necessary\n", g.copied()/g.necessary)
		smallest := g.names[len(g.names)-1]
		g.moveDuringUpload(smallest)
		g.finish()
	})
}

// skewedSizes returns the large notes of 30 tenants, whose names sort from the largest to the smallest.
func skewedSizes(megabytes uint) map[string]int {
	const count = 30
	weight := func(rank int) float64 { return 1 / float64(rank+5) }
	sum := 0.0
	for rank := range count {
		sum += weight(rank)
	}
	sizes := map[string]int{}
	for rank := range count {
		sizes[fmt.Sprintf("tenant-%02d", rank)] = max(1, int(math.Round(weight(rank)/sum*float64(megabytes*notesPerMegabyte))))
	}
	return sizes
}

func megabytesOf(largeNotes int) float64 { return float64(largeNotes) / notesPerMegabyte }

// moves is the data of the API's route of that name.
type moves struct {
	Running, Waiting int
	Nodes            []nodeLoad
}

type nodeLoad struct {
	Storage             string
	Bytes               *int64
	Replicas, Deletions int
}

func (g *growth) moves() (current moves) {
	g.get("moves", &current)
	return current
}

func (g *growth) isAtRest() bool {
	current := g.moves()
	deletes := func(load nodeLoad) bool { return load.Deletions > 0 && slices.Contains(g.alive, load.Storage) }
	return len(current.Nodes) > 0 && current.Running+current.Waiting == 0 && !slices.ContainsFunc(current.Nodes, deletes)
}

// held goes by the nodes' own files.
func (g *growth) held(holders ...string) (total float64) {
	for _, node := range holders {
		for _, tenant := range g.names {
			total += megabytesOf(g.largeNotes(node, tenant))
		}
	}
	return total
}

// copied goes by the imports that the services have seen.
func (g *growth) copied() (total float64) {
	for tenant := range strings.FieldsSeq(g.recorded("imported")) {
		total += megabytesOf(g.sizes[tenant])
	}
	return total
}

// measure plays a step, which returns the least that must be copied to make the nodes even.
func (g *growth) measure(name string, step func() float64) {
	start := time.Now()
	before := g.copied()
	necessary := step()
	g.necessary += necessary
	g.operate("rebalance")
	took := since(start)
	waitUpTo(movesTimeout, "nothing moves", g.isAtRest)

	copied := g.copied() - before
	fmt.Printf("%s: %.1f s; %.0f MB copied, %.2f times what was necessary\n", name, took, copied, copied/necessary)
	uneven := g.reportBalance()
	g.reportCalls(start)
	if g.copied() > copiedMax*g.necessary || uneven > unevenMax {
		fail("%s: too much was copied, or the nodes are uneven", name)
	}
}

// reportBalance returns the largest relative distance of a node from the mean.
func (g *growth) reportBalance() (uneven float64) {
	led := map[string]float64{}
	for tenant, size := range g.sizes {
		led[g.explain(tenant).Primary] += megabytesOf(size)
	}
	mean := g.held(g.alive...) / float64(len(g.alive))
	for _, node := range g.alive {
		held := g.held(node)
		uneven = max(uneven, math.Abs(held/mean-1))
		say("%s: %.0f MB, %.0f as primary", node, held, led[node])
	}
	say("%.1f%% from even", 100*uneven)
	return uneven
}

func (g *growth) join() float64 {
	share := g.held(nodes...) * float64(len(joiningNodes)) / float64(len(allNodes))
	for _, node := range joiningNodes {
		g.startNode(node)
	}
	g.alive = allNodes
	for _, node := range joiningNodes {
		hasReported := func(load nodeLoad) bool { return load.Storage == node && load.Bytes != nil }
		wait(node+" has joined", func() bool { return slices.ContainsFunc(g.moves().Nodes, hasReported) })
	}
	wait("all nodes are healthy", func() bool { return strings.Contains(g.ask("status"), "6 of 6 healthy") })
	g.operate("rebalance", "--on")
	return share
}

func (g *growth) lose(node string) float64 {
	lost := g.held(node)
	g.killNode(node)
	g.alive = except(g.alive, node)
	isEmpty := func(load nodeLoad) bool { return load.Storage == node && load.Replicas == 0 }
	waitUpTo(movesTimeout, "the replicas of "+node+" are rebuilt", func() bool { return slices.ContainsFunc(g.moves().Nodes, isEmpty) })
	return lost
}

func (g *growth) retire(node string) float64 {
	held := g.held(node)
	g.operate("decommission", node)
	if g.held(node) > 0 {
		fail("%s still has data", node)
	}
	g.stopNode(node)
	g.alive = except(g.alive, node)
	g.operate("remove-node", node)
	return held
}

// moveDuringUpload uses a call that is too large for a router to retry, and takes longer than a handover waits.
func (g *growth) moveDuringUpload(tenant string) {
	const notes, secondHalf = 100 * notesPerMegabyte, 8 * time.Second
	known := g.explain(tenant)
	targets := g.alive
	for _, replica := range known.Replicas {
		targets = except(targets, replica.Storage)
	}

	g.operate("rebalance", "--off")
	start := time.Now()
	g.client.upload(tenant, notes, 1, func(number int) {
		if number == notes/2 {
			g.operate("repo", "move", tenant, "--from", known.Primary, "--to", targets[0], "--no-wait")
			wait("the handover is due", func() bool { return strings.Contains(g.ask("moves"), "running writes") })
		} else if number > notes/2 {
			time.Sleep(secondHalf / (notes / 2))
		}
	})
	g.sizes[tenant] += notes
	uploaded := since(start)
	wait(tenant+" has moved", g.isAtRest)
	fmt.Printf("a primary moves during an upload of %.1f s: %.1f s\n", uploaded, since(start))
}
