package main

// Three nodes, three supervisors and PostgreSQL, each in a network namespace on one bridge. `test` starts this program in namespaces of
// its own, so every process that it sees is its own, and all end with it.

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

var (
	nodes        = []string{"g1", "g2", "g3"}
	supervisors  = []string{"s1", "s2", "s3"}
	hosts        = slices.Concat(nodes, supervisors, []string{database})
	repositories = []string{"a", "b"}
)

const (
	database = "db"
	// The other sidecars start their service. This node's runs apart, and its sidecar outlives it.
	apart, apartService = "g3", "g3-service"

	nodePort, routerPort, databasePort = "2305", "8480", "5432"
	token                              = "the-token-of-the-nodes-in-this-test"
)

func addressOf(host string) string { return fmt.Sprintf("10.231.0.%d", 11+slices.Index(hosts, host)) }

func except(all []string, some ...string) []string {
	return slices.DeleteFunc(slices.Clone(all), func(one string) bool { return slices.Contains(some, one) })
}

type process struct {
	cmd       *exec.Cmd
	isDoomed  atomic.Bool
	hasExited chan struct{}
}

type cluster struct {
	program, folder, postgres string
	namespaces                map[string]string // by host: the id of a process in it
	processes                 sync.Map          // by name
	tables                    atomic.Int64
}

func (c *cluster) path(name ...string) string { return filepath.Join(c.folder, filepath.Join(name...)) }

func (c *cluster) inside(host string, words ...string) *exec.Cmd {
	cmd := exec.Command("nsenter", append([]string{"--net", "--target", c.namespaces[host]}, words...)...)
	cmd.Dir, cmd.Env = c.folder, []string{"PATH=" + os.Getenv("PATH")}
	if filter, isSet := os.LookupEnv("RUST_LOG"); isSet {
		cmd.Env = append(cmd.Env, "RUST_LOG="+filter)
	}
	return cmd
}

func mustRun(cmd *exec.Cmd, input string) {
	cmd.Stdin = strings.NewReader(input)
	if text, err := cmd.CombinedOutput(); err != nil {
		must(fmt.Errorf("%s: %w: %s", cmd, err, text))
	}
}

// connect makes the network. The clients are on the bridge.
func (c *cluster) connect() {
	mustRun(exec.Command("ip", "-batch", "-"), "link add name hub type bridge\naddress add 10.231.0.1/24 dev hub\nlink set hub up\n")
	c.namespaces = map[string]string{}
	for _, host := range hosts {
		holder := exec.Command("sleep", "infinity")
		holder.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
		must(holder.Start())
		c.namespaces[host] = strconv.Itoa(holder.Process.Pid)
		mustRun(exec.Command("ip", "-batch", "-"),
			fmt.Sprintf("link add name to-%s type veth peer name eth0 netns %s\nlink set to-%[1]s master hub up\n", host, c.namespaces[host]))
		mustRun(c.inside(host, "ip", "-batch", "-"), fmt.Sprintf("link set lo up\naddress add %s/24 dev eth0\nlink set eth0 up\n", addressOf(host)))
	}
}

// drop loses all packets from some hosts to others, at the receiver, so that senders hear nothing.
func (c *cluster) drop(from, to []string) (heal func()) {
	table, senders := fmt.Sprint("cut", c.tables.Add(1)), []string{}
	for _, host := range from {
		senders = append(senders, addressOf(host))
	}
	apply := func(script string) { each(to, func(host string) { mustRun(c.inside(host, "nft", script), "") }) }
	apply(fmt.Sprintf("table ip %s { chain input { type filter hook input priority 0; ip saddr { %s } drop; }; }", table, strings.Join(senders, ", ")))
	return func() { apply("delete table ip " + table) }
}

// cut loses the packets in both directions.
func (c *cluster) cut(one, other []string) (heal func()) {
	there, back := c.drop(other, one), c.drop(one, other)
	return func() { there(); back() }
}

func (c *cluster) asPostgres(program string, words ...string) *exec.Cmd {
	as := []string{"setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups", filepath.Join(c.postgres, program), "-D", c.path(database)}
	return c.inside(database, append(as, words...)...)
}

func (c *cluster) spawn(name string, cmd *exec.Cmd) {
	log, err := os.OpenFile(c.path("logs", name+".log"), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	must(err)
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	must(cmd.Start())
	p := &process{cmd: cmd, hasExited: make(chan struct{})}
	c.processes.Store(name, p)
	go func() {
		if err := cmd.Wait(); !p.isDoomed.Load() {
			must(fmt.Errorf("%s has ended by itself: %v", name, err))
		}
		close(p.hasExited)
	}()
}

func (c *cluster) process(name string) *process {
	p, _ := c.processes.Load(name)
	return p.(*process)
}

func (c *cluster) start(host string) {
	switch {
	case host == database:
		// Shared memory of System V ends with the namespace.
		c.spawn(host, c.asPostgres("postgres", "-h", addressOf(host), "-p", databasePort, "-k", "", "-c", "dynamic_shared_memory_type=sysv"))
	case slices.Contains(supervisors, host):
		c.spawn(host, c.inside(host, c.program, "serve", "--config", c.path(host+".toml")))
	default:
		must(os.MkdirAll(c.path(host), 0o700))
		sidecar := []string{c.program, "sidecar", "--name", host, "--listen", addressOf(host) + ":" + nodePort, "--node-token-file", c.path("token"),
			"--data", c.path(host, "quorate"), "--service", "unix://" + c.path(host+".sock")}
		if host == apart {
			c.spawn(host, c.inside(host, sidecar...))
			sidecar = nil
		}
		c.startService(host, sidecar)
	}
}

// startService starts a node's service, through the sidecar if that is given.
func (c *cluster) startService(node string, sidecar []string) {
	must(os.RemoveAll(c.path(node + ".pid")))
	service := []string{os.Args[0], "serve", c.path(node)}
	if sidecar == nil {
		c.spawn(apartService, c.inside(node, service...))
	} else {
		c.spawn(node, c.inside(node, slices.Concat(sidecar, []string{"--"}, service)...))
	}
	c.service(node)
}

// service returns the process id of a node's service.
func (c *cluster) service(node string) (id int) {
	if !await(patience, func() bool {
		text, _ := os.ReadFile(c.path(node + ".pid"))
		id, _ = strconv.Atoi(string(text))
		return id > 0
	}) {
		must(fmt.Errorf("the service of %s has not started", node))
	}
	return id
}

// end sends a signal to a process, or to the one that it depends on, and waits for its end.
func (c *cluster) end(name string, target int, signal syscall.Signal) {
	p := c.process(name)
	p.isDoomed.Store(true)
	must(syscall.Kill(target, signal))
	for late := time.After(patience); ; {
		select {
		case <-p.hasExited:
			return
		case <-time.After(time.Second):
			// A process in the background ignores SIGINT until it has installed its handler.
			if signal == syscall.SIGINT {
				_ = syscall.Kill(target, signal)
			}
		case <-late:
			must(fmt.Errorf("%s still runs after the signal %q", name, signal))
		}
	}
}

func (c *cluster) id(name string) int { return c.process(name).cmd.Process.Pid }

// stop ends the processes of a host.
func (c *cluster) stop(host string, signal syscall.Signal) {
	c.end(host, c.id(host), signal)
	if host == apart {
		c.end(apartService, c.id(apartService), signal)
	}
	if slices.Contains(nodes, host) && !await(patience, func() bool { return syscall.Kill(c.service(host), 0) != nil }) {
		must(fmt.Errorf("the service of %s has outlived its sidecar", host))
	}
}

// quorate runs a command, and returns what it printed.
func (c *cluster) quorate(words ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	sockets := c.path("s1.sock") + "," + c.path("s2.sock") + "," + c.path("s3.sock")
	cmd := exec.CommandContext(ctx, c.program, append([]string{"--server", sockets}, words...)...)
	cmd.Env = []string{}
	text, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(text)), err
}

// whole counts the repositories whose replicas quorate calls all healthy and up to date.
func (c *cluster) whole() (count int) {
	text, _ := c.quorate("repo", "list", "-o", "jsonl")
	for line := range strings.Lines(text) {
		var record struct {
			Healthy  []string
			UpToDate []string `json:"up_to_date"`
		}
		if json.Unmarshal([]byte(line), &record) == nil && len(record.Healthy) == len(nodes) && len(record.UpToDate) == len(nodes) {
			count++
		}
	}
	return count
}

const configuration = `name = %q
database.url = "postgres://postgres@%s/postgres"
consensus.expected_supervisors = 3
start_timeout = "10m" # A fault may keep the database away.
# With the defaults a busy machine has no healthy nodes.
health = { timeout = "1s", connect_timeout = "1s", stall_limit = "2s", sidecar_timeout = "2s" }
server.socket = %q
router = { listen = %q, plaintext = true }

[[virtual_storage]]
name = "default"
`

func (c *cluster) boot() {
	c.connect()
	must(os.WriteFile(c.path("token"), []byte(token), 0o600))
	mustRun(exec.Command("install", "-d", "-m", "700", "-o", "postgres", c.path(database)), "")
	mustRun(c.asPostgres("initdb", "--no-sync", "-A", "trust", "-E", "UTF8", "--locale=C", "-U", "postgres"), "")
	must(os.WriteFile(c.path(database, "pg_hba.conf"), []byte("host all all samenet trust\n"), 0o600))
	for _, host := range supervisors {
		text := fmt.Sprintf(configuration, host, addressOf(database)+":"+databasePort, c.path(host+".sock"), addressOf(host)+":"+routerPort)
		for _, node := range nodes {
			text += fmt.Sprintf("[[virtual_storage.node]]\nstorage = %q\naddress = \"tcp://%s:%s\"\ntoken = %q\n", node, addressOf(node), nodePort, token)
		}
		must(os.WriteFile(c.path(host+".toml"), []byte(text), 0o600))
	}
	each(hosts, c.start)
	for _, path := range repositories {
		var said string
		if !await(patience, func() bool {
			if _, err := c.quorate("explain", path); err == nil {
				return true
			}
			var err error
			said, err = c.quorate("repo", "add", path, "--reason", "test", "--yes")
			return err == nil
		}) {
			must(fmt.Errorf("the cluster has not started: %s", said))
		}
	}
}
