package main

// What the workloads share whose programs do not speak gRPC.

import (
	"fmt"
	"strconv"

	"quorate.test/server/tests/rig"
)

// The ports of the routers' listeners for {port} and {port:ssh}.
const tcpPort, sshPort = 8490, 8491

// A tcpWorkload is reached through the routers' TCP listeners.
type tcpWorkload interface {
	workload
	sidecarFlags() []string
	listeners(router string) []rig.Listener
}

func listenerAt(router string, port int) string { return addressOf(router) + ":" + strconv.Itoa(port) }

// writesAt is the kind of progress of one router's clients.
func writesAt(router string) string { return "writes at " + router }

// demandEachRouter is like demand, and also waits for a write at each router.
func (p *progress) demandEachRouter(kinds ...string) []violation {
	for _, router := range supervisors {
		kinds = append(kinds, writesAt(router))
	}
	return p.demand(kinds...)
}

// drainPrimary must succeed although clients keep their connections open.
func (n *nemesis) drainPrimary(w cast) (any, func()) {
	node := n.recordedPrimary(w.repository)
	n.operate("drain", node, "--wait")
	if n.recordedPrimary(w.repository) == node {
		must(fmt.Errorf("%s is still the primary after its drain", node))
	}
	return node, func() { n.operate("undrain", node) }
}

func (c *cluster) recordedPrimary(path string) (node string) {
	mustAwait(path+" has a primary", func() bool {
		node = c.records()[path].Primary
		return node != ""
	})
	return node
}
