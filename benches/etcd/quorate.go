package main

import (
	"cmp"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"
	"syscall"
	"time"

	"quorate.test/server/tests/rig"
)

const postgresPort, routerPort, sidecarPort = 7, 8, 11

var nodes, supervisors = []string{"g1", "g2", "g3"}, []string{"s1", "s2", "s3"}

type mode int

const (
	withSidecars mode = iota
	withEngine        // in the service's own process
	withFiles         // of one etcd member
)

type quorate struct {
	*lab
	mode         mode
	repositories int
	router       client
	database     rig.Postgres
}

func startQuorate(l *lab, m mode) *quorate {
	q := &quorate{lab: l, mode: m, repositories: l.repositoriesNeeded(), router: l.connect(l.remote(routerPort), servicePut, serviceGet)}
	if m == withFiles {
		q.repositories = 1
		q.router.put, q.router.get = etcdPut, etcdRange
	}
	// The supervisors start last, or they would back off from the nodes and the database.
	for i := range nodes {
		q.startMember(i)
	}
	q.database = rig.Postgres{Site: l.Site, Programs: l.postgres, Host: l.host, Port: l.port + postgresPort, Command: rig.Command}
	q.ok(q.database.Create())
	// Or the writeback of the new database would delay the measured fsyncs.
	syscall.Sync()
	for i := range supervisors {
		q.startSupervisor(i)
	}
	l.wait("`quorate check` passes", func() bool {
		l.ok(l.CheckRunning())
		_, err := l.CLI(l.ctx, l.binary, supervisors[:1], "check")
		return err == nil
	})
	return q
}

func (m mode) measure(l *lab, r results) {
	q := startQuorate(l, m)
	l.fill(q.router, q.repositories)
	for _, w := range l.workloads() {
		if w.repositories > q.repositories {
			continue
		}
		q.settle()
		groups := map[string][]int{"router": l.pids("s1"), "sidecars": l.pids(nodes...), "services": q.servicePids(nodes...)}
		r[w.name] = l.measureLoad(q.router, w, groups)
	}
	if m == withFiles && l.wants(ownStartRow) {
		q.measureOwnStart(r)
	}
	l.measureFailovers(q, r)
	if l.wants(outageRow) {
		q.measureOutage(r)
	}
	if m == withSidecars {
		q.measureBulkFailovers(r)
	}
}

func (q *quorate) measureOutage(r results) {
	q.settle()
	log.Print("  ", outageRow)
	var failed failures
	gap := q.gap(q.router, &failed, func() {
		q.ok(q.database.Crash())
		q.sleep(outage)
		q.ok(q.database.Start())
		q.settle()
	})
	r[outageRow] = result{value: milliseconds(gap), failed: failed.Load()}
}

func (q *quorate) startSupervisor(i int) {
	name := supervisors[i]
	supervisor := rig.Supervisor{
		Name:        name,
		DatabaseURL: rig.PostgresURL(q.remote(postgresPort)),
		Router:      q.address(routerPort + i),
		Settings:    []string{"consensus.expected_supervisors = 3", "router.create = true", fmt.Sprintf("router.reads = [%q]", q.router.get)},
	}
	if q.program != nil && i == 0 {
		supervisor.Settings = append(supervisor.Settings, fmt.Sprintf("router.default_path = %q", repositoryPath(0)))
		supervisor.Listeners = []rig.Listener{{Listen: q.address(listenerPort)}}
	}
	if q.counts {
		supervisor.Settings = append(supervisor.Settings, rareProbes)
	}
	for i, node := range nodes {
		supervisor.Nodes = append(supervisor.Nodes, rig.Node{Name: node, Address: q.remote(sidecarPort + i)})
	}
	q.ok(q.Configure(supervisor))

	program := []string{q.binary}
	if isRouter := i == 0; isRouter {
		program = q.counted()
	}
	q.start(name, q.Serve(name, program...)...)
}

func (q *quorate) startMember(i int) {
	name, socket := nodes[i], "unix://"+q.Path(nodes[i]+".sock")
	q.stop(name)
	sidecar := rig.Sidecar{Name: name, Listen: q.address(sidecarPort + i), Data: q.Path(name, "quorate")}
	switch q.mode {
	case withSidecars:
		sidecar.Flags = append([]string{"--service", socket}, q.sidecarFlags...)
		service := append([]string{q.service, q.Path(name), socket}, q.serviceFlags...)
		if q.callgrind {
			// A sidecar starts its service by way of /proc/self/exe, which would be valgrind.
			q.start(name+"-service", service...)
		} else {
			sidecar.Service = service
		}
	case withEngine:
		q.start(name, q.service, q.Path(name), sidecar.Listen, "--node", name)
		return
	case withFiles:
		if q.program != nil {
			sidecar.Flags = []string{"--files", "--tcp", "--ready", q.program.ready}
			sidecar.Service = q.program.command(q.lab, "{dir}", "{port}", "{port:ssh}")
			q.start(name, sidecar.Words(inGroupOf(i, q.binary)...)...)
			return
		}
		sidecar.Flags = []string{"--files"}
		sidecar.Service = singleEtcd("{dir}/etcd", "{listen}", "127.0.0.1:{port:peer}")
	}
	q.start(name, sidecar.Words(q.counted()...)...)
}

func (q *quorate) servicePids(names ...string) (pids []int) {
	if q.mode == withFiles {
		return rig.Descendants(q.pids(names...)...)
	}
	for _, name := range names {
		text, unread := os.ReadFile(q.Path(name + "/pid"))
		if pid, err := strconv.Atoi(string(text)); q.ok(cmp.Or(unread, err)) {
			pids = append(pids, pid)
		}
	}
	return pids
}

func (q *quorate) memberPids(i int) []int {
	return append(q.pids(nodes[i]), q.servicePids(nodes[i])...)
}
func (q *quorate) survivor(int) client { return q.router }

// get decodes a response of a supervisor's API, and returns whether there was one.
func (q *quorate) get(supervisor, route string, data any) bool {
	return q.Get(supervisor, route, 5*time.Second, &struct{ Data any }{data}) == nil
}

// inSync returns the primary of a repository, and whether all replicas are healthy and up to date.
func (q *quorate) inSync(supervisor string, repository int) (primary int, ok bool) {
	var explanation rig.Explanation
	ok = q.get(supervisor, "explain?path="+repositoryPath(repository), &explanation) && explanation.Availability.Copies == len(nodes)
	for _, replica := range explanation.Replicas {
		ok = ok && replica.Verdict == "healthy"
	}
	primary = slices.Index(nodes, explanation.Primary)
	return max(primary, 0), ok && primary >= 0
}

func (q *quorate) settle() (primary int) {
	// Downwards, to end with the repository that is written during faults.
	for repository := q.repositories - 1; repository >= 0; repository-- {
		q.wait(repositoryPath(repository)+" is in sync", func() (ok bool) {
			primary, ok = q.inSync(supervisors[repository%len(supervisors)], repository)
			return ok
		})
	}
	return primary
}
