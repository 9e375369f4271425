package main

// The database of docs/operations/database.md: three machines, each with etcd, Patroni and PostgreSQL.

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"quorate.test/server/tests/rig"
)

var machines = []string{"db1", "db2", "db3"}

const (
	synchronous, asynchronous = "synchronous", "asynchronous"
	patroniConfig             = "config.yml"
)

type patroni struct {
	*cluster
	password string
	frozen   []int
}

// startWithPatroni starts the cluster, with synchronous standbys.
func (c *cluster) startWithPatroni() *patroni {
	p := &patroni{cluster: c, password: rand.Text()}
	execute("install", "-m", "644", filepath.Join(c.source, "packaging/patroni", patroniConfig), c.Directory)
	// The manual's certificate, which all machines share.
	certificate := c.Path("tls.pem")
	address, _, _ := strings.Cut(p.addresses(postgresPort, machines[0]), ":")
	execute("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "3650",
		"-subj", "/CN=database", "-addext", "basicConstraints=CA:FALSE", "-addext", "subjectAltName=IP:"+address,
		"-keyout", c.Path("tls.key"), "-out", certificate)
	for _, machine := range machines {
		check(c.MakePostgresDirectory(machine))
		execute("cp", certificate, c.Path("tls.key"), c.Path(machine))
		execute("chown", "--recursive", "--reference", c.Path(machine), c.Path(machine))
		p.startMachine(machine)
	}
	leader := p.awaitLeader(machines)
	p.awaitStandbys(leader, synchronous)
	must(p.psql(leader, "postgres", fmt.Sprintf("CREATE ROLE quorate LOGIN PASSWORD '%s'", p.password)))
	must(p.psql(leader, "postgres", "CREATE DATABASE quorate OWNER quorate"))

	// The manual's settings, and those that `init --database-ca` writes.
	url := "postgres://quorate@" + p.addresses(postgresPort, machines...) + "/quorate"
	c.startOn(url, []string{`router.hold = "60s"`}, "QUORATE_DATABASE__PASSWORD="+p.password,
		"QUORATE_DATABASE__SSLMODE=verify-full", "QUORATE_DATABASE__SSLROOTCERT="+certificate)
	return p
}

func (p *patroni) addresses(firstPort int, names ...string) string {
	var all []string
	for _, machine := range names {
		all = append(all, p.host.Address(firstPort+slices.Index(machines, machine)))
	}
	return strings.Join(all, ",")
}

// environment is the manual's /etc/patroni_env.conf.
func (p *patroni) environment(machine string) []string {
	return []string{
		"HOME=" + p.Path(machine),
		"PYTHONPATH=",
		"PATRONI_NAME=" + machine,
		"PATRONI_ETCD3_HOSTS=" + p.addresses(etcdPort, machines...),
		"PATRONI_RESTAPI_LISTEN=" + p.addresses(patroniPort, machine),
		"PATRONI_RESTAPI_CONNECT_ADDRESS=" + p.addresses(patroniPort, machine),
		"PATRONI_POSTGRESQL_LISTEN=" + p.addresses(postgresPort, machine),
		"PATRONI_POSTGRESQL_CONNECT_ADDRESS=" + p.addresses(postgresPort, machine),
		"PATRONI_POSTGRESQL_BIN_DIR=" + p.postgres.Programs,
		"PATRONI_POSTGRESQL_DATA_DIR=" + p.Path(machine, "data"),
		"PATRONI_SUPERUSER_PASSWORD=" + p.password,
		"PATRONI_REPLICATION_PASSWORD=" + p.password,
	}
}

func (p *patroni) startMachine(machine string) {
	var members []string
	for _, member := range machines {
		members = append(members, member+"=http://"+p.addresses(etcdPeerPort, member))
	}
	client := "http://" + p.addresses(etcdPort, machine)
	peer := "http://" + p.addresses(etcdPeerPort, machine)
	p.spawn(machine+"-etcd", []string{"etcd"},
		"ETCD_NAME="+machine, "ETCD_INITIAL_CLUSTER="+strings.Join(members, ","),
		"ETCD_LISTEN_CLIENT_URLS="+client, "ETCD_ADVERTISE_CLIENT_URLS="+client,
		"ETCD_LISTEN_PEER_URLS="+peer, "ETCD_INITIAL_ADVERTISE_PEER_URLS="+peer)
	p.spawn(machine, rig.AsPostgres("patroni", patroniConfig), p.environment(machine)...)
}

func (p *patroni) makeAsynchronous(leader string) {
	cmd := rig.Command("patronictl", "-c", p.Path(patroniConfig), "edit-config", "--force", "--quiet", "--set=synchronous_mode=false")
	cmd.Env = append(os.Environ(), p.environment(leader)...)
	must(output(cmd))
	p.awaitStandbys(leader, asynchronous)
}

func (p *patroni) psql(machine, database, statement string) ([]string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	url := fmt.Sprintf("postgres://postgres@%s/%s?connect_timeout=5", p.addresses(postgresPort, machine), database)
	cmd := exec.CommandContext(ctx, filepath.Join(p.postgres.Programs, "psql"), "-XAtc", statement, url)
	cmd.Env = []string{"PGPASSWORD=" + p.password}
	return output(cmd)
}

// waitSparingly polls about once a second, because each login takes CPU from the cluster.
func waitSparingly(what string, condition func() bool) {
	wait(what, func() bool {
		time.Sleep(time.Second)
		return condition()
	})
}

func (p *patroni) awaitLeader(candidates []string) string {
	leads := func(machine string) bool {
		rows, _ := p.psql(machine, "postgres", "SELECT pg_is_in_recovery()")
		return slices.Equal(rows, []string{"f"})
	}
	var leader int
	waitSparingly("Patroni has a leader", func() bool {
		leader = slices.IndexFunc(candidates, leads)
		return leader >= 0
	})
	return candidates[leader]
}

func (p *patroni) awaitStandbys(leader, mode string) {
	const states = "SELECT sync_state FROM pg_stat_replication WHERE state = 'streaming' AND replay_lsn > '0/0' ORDER BY 1"
	expected := map[string][]string{synchronous: {"async", "sync"}, asynchronous: {"async", "async"}}[mode]
	waitSparingly("the standbys are "+mode, func() bool { return slices.Equal(must(p.psql(leader, "postgres", states)), expected) })
}

func (p *patroni) elections(machine string) []string {
	return must(p.psql(machine, "quorate", "SELECT epoch, repository_id, current FROM primary_changes"))
}

func (p *patroni) freeze(pids ...int) {
	rig.Signal(syscall.SIGSTOP, pids...)
	p.frozen = append(p.frozen, pids...)
}

// stallAsynchronousStandbys freezes the WAL senders: a frozen receiver would later find the commits in its socket.
func (p *patroni) stallAsynchronousStandbys(leader string) {
	senders := func(condition string) []string {
		return must(p.psql(leader, "postgres", "SELECT pid FROM pg_stat_replication WHERE "+condition))
	}
	position := must(p.psql(leader, "postgres", "SELECT pg_current_wal_lsn()"))[0]
	wait("the standbys know the tenants", func() bool { return len(senders("flush_lsn < '"+position+"'")) == 0 })
	for _, pid := range senders("sync_state = 'async'") {
		p.freeze(must(strconv.Atoi(pid)))
	}
}

// postgresOn returns the postmaster of a machine and then its children, or nothing if it does not run.
func (c *cluster) postgresOn(machine string) []int {
	text, _ := os.ReadFile(c.Path(machine, "data/postmaster.pid"))
	first, _, _ := strings.Cut(string(text), "\n")
	postmaster, _ := strconv.Atoi(first)
	// A killed server leaves its file behind, and another process may have got its id.
	if command, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", postmaster)); !strings.Contains(string(command), c.Path(machine)) {
		return nil
	}
	return append([]int{postmaster}, rig.Descendants(postmaster)...)
}

func (p *patroni) freezeMachine(machine string) {
	p.freeze(p.Process(machine).Pid(), p.Process(machine+"-etcd").Pid())
	p.freeze(p.postgresOn(machine)...)
	// Once more, for children that were forked meanwhile.
	p.freeze(p.postgresOn(machine)...)
}

func (p *patroni) killFrozen() {
	rig.Signal(syscall.SIGKILL, p.frozen...)
	p.frozen = nil
}
