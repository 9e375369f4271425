package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"
)

const postgresPort, routerPort, sidecarPort = 7, 8, 11

var nodes, supervisors = []string{"g1", "g2", "g3"}, []string{"s1", "s2", "s3"}

const supervisorConfig = `name = %q
database.url = "postgres://quorate@%s/postgres"
consensus.expected_supervisors = 3
server.socket = %q
router = { listen = %q, create = true, reads = [%q] }
[[virtual_storage]]
name = "default"
`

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
	postgresUser *syscall.Credential // nil unless this process is root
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
	q.createDatabase()
	for i := range supervisors {
		q.startSupervisor(i)
	}
	l.wait("`quorate check` passes", func() bool {
		l.checkRunning()
		return exec.CommandContext(l.ctx, l.binary, "--server", l.path("s1.sock"), "check").Run() == nil
	})
	return q
}

func (m mode) measure(l *lab, r results) {
	q := startQuorate(l, m)
	defer q.stopDatabase()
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
		q.stopDatabase()
		q.sleep(outage)
		q.startDatabase()
		q.settle()
	})
	r[outageRow] = result{value: milliseconds(gap), failed: failed.Load()}
}

// postgresPrograms returns the directory of PostgreSQL's server programs.
func postgresPrograms() (string, error) {
	installed, _ := filepath.Glob("/usr/lib/postgresql/[1-9][0-9]/bin")
	initdb, err := exec.LookPath(filepath.Join(cmp.Or(os.Getenv("POSTGRES_BIN"), slices.Max(append(installed, ""))), "initdb"))
	return filepath.Dir(initdb), err
}

func (q *quorate) createDatabase() {
	q.ok(os.Mkdir(q.path("postgres"), 0o700))
	if os.Geteuid() == 0 {
		account, err := user.Lookup("postgres")
		if !q.ok(err) {
			return
		}
		uid, _ := strconv.Atoi(account.Uid)
		gid, _ := strconv.Atoi(account.Gid)
		q.postgresUser = &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
		q.ok(errors.Join(os.Chmod(q.directory, 0o711), os.Chown(q.path("postgres"), uid, gid)))
	}
	q.startAs(q.postgresUser, "initdb", filepath.Join(q.postgres, "initdb"), "-D", "postgres", "--auth=trust", "--username=quorate")
	q.ok(q.reap("initdb"))
	q.ok(os.WriteFile(q.path("postgres/pg_hba.conf"), []byte("host all all 127.0.0.0/8 trust\n"), 0o600))
	q.startDatabase()
	q.wait("PostgreSQL is ready", func() bool {
		status, _ := os.ReadFile(q.path("postgres/postmaster.pid"))
		return bytes.Contains(status, []byte("\nready"))
	})
}

func (q *quorate) startDatabase() {
	q.startAs(q.postgresUser, "postgres", filepath.Join(q.postgres, "postgres"),
		"-D", "postgres", "-h", nearHost, "-p", strconv.Itoa(q.port+postgresPort), "-k", "")
}

// stopDatabase is an immediate shutdown.
func (q *quorate) stopDatabase() { q.stop("postgres", syscall.SIGQUIT) }

func (q *quorate) startSupervisor(i int) {
	name := supervisors[i]
	config := fmt.Appendf(nil, supervisorConfig, name, q.remote(postgresPort), q.path(name+".sock"), q.address(routerPort+i), q.router.get)
	if q.counts {
		config = append([]byte(rareProbes), config...)
	}
	for i, node := range nodes {
		config = fmt.Appendf(config, "[[virtual_storage.node]]\nstorage = %q\naddress = %q\n", node, "tcp://"+q.remote(sidecarPort+i))
	}
	q.ok(os.WriteFile(q.path(name+".toml"), config, 0o600))
	program := []string{q.binary}
	if isRouter := i == 0; isRouter {
		program = q.counted()
	}
	q.start(name, append(program, "serve", "--config", name+".toml")...)
}

func (q *quorate) startMember(i int) {
	name, socket := nodes[i], "unix://"+q.path(nodes[i]+".sock")
	_ = q.reap(name)
	sidecar := append(q.counted(), "sidecar", "--name", name, "--listen", q.address(sidecarPort+i), "--data", q.path(name+"/quorate"))
	switch q.mode {
	case withSidecars:
		service := []string{q.service, q.path(name), socket}
		if q.callgrind {
			// A sidecar starts its service by way of /proc/self/exe, which would be valgrind.
			q.start(name+"-service", service...)
			q.start(name, append(sidecar, "--service", socket)...)
		} else {
			q.start(name, slices.Concat(sidecar, []string{"--service", socket, "--"}, service)...)
		}
	case withEngine:
		q.start(name, q.service, q.path(name), q.address(sidecarPort+i), "--node", name)
	case withFiles:
		q.start(name, slices.Concat(sidecar, []string{"--files", "--"}, singleEtcd("{dir}/etcd", "{listen}", "127.0.0.1:{port:peer}"))...)
	}
}

func (q *quorate) servicePids(names ...string) (pids []int) {
	if q.mode == withFiles {
		return descendants(q.pids(names...))
	}
	for _, name := range names {
		text, unread := os.ReadFile(q.path(name + "/pid"))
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
	dial := func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("unix", q.path(supervisor+".sock"))
	}
	api := http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}, Timeout: 5 * time.Second}
	response, err := api.Get("http://localhost/api/v1/" + route)
	if err != nil {
		return false
	}
	defer response.Body.Close()
	return json.NewDecoder(response.Body).Decode(&struct{ Data any }{data}) == nil
}

// inSync returns the primary of a repository, and whether all replicas are healthy and up to date.
func (q *quorate) inSync(supervisor string, repository int) (primary int, ok bool) {
	var explanation struct {
		Primary      string
		Availability struct{ Copies int }
		Replicas     []struct{ Verdict string }
	}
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
