package main

// Three supervisors with routers, and sidecars around the notes service, on loopback and with default timeouts.

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"quorate.test/server/tests/rig"
)

var (
	supervisors  = []string{"s1", "s2", "s3"}
	nodes        = []string{"g1", "g2", "g3"}
	joiningNodes = []string{"g4", "g5", "g6"}
	allNodes     = slices.Concat(nodes, joiningNodes)
)

// The first port of each kind of process.
const (
	postgresPort = rig.FirstPort + 10*iota
	routerPort
	nodePort
	patroniPort
	etcdPort
	etcdPeerPort
)

const (
	mainTenant        = "tenant-7"
	replicationFactor = 3
	// The two processes of a node.
	sidecar, service = "sidecar", "service"
)

type cluster struct {
	*rig.Site
	setup
	host                  rig.Host
	postgres              rig.Postgres
	usesCommands          bool // for snapshots, instead of gRPC methods
	notesToken, nodeToken string
}

// withCluster plays a drill on a cluster that has not started, and ends all its processes afterwards.
func (s setup) withCluster(name string, drill func(*cluster)) {
	require("sqlite3")
	programs, err := rig.FindPostgres()
	if err != nil {
		rig.CannotRun(err)
	}
	host, release, err := rig.ReserveLoopback()
	check(err)
	defer release()

	directory := filepath.Join(s.directory, name)
	check(os.Mkdir(directory, 0o700))
	c := &cluster{Site: must(rig.NewSite(directory)), setup: s, host: host, notesToken: rand.Text(), nodeToken: rand.Text()}
	c.postgres = rig.Postgres{Site: c.Site, Programs: programs, Host: host, Port: postgresPort, Command: inSession}
	defer c.close()

	interrupt, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	result := make(chan error, 1)
	go func() { result <- attempt(func() { drill(c) }) }()
	select {
	case <-interrupt.Done():
		fail("interrupted")
	case err := <-result:
		if err != nil {
			fmt.Printf("%s\n%s\n", c.ask("status"), c.ask("moves"))
		}
		check(err)
	}
}

func (c *cluster) close() {
	c.Close()
	// PostgreSQL outlives Patroni.
	for _, machine := range machines {
		processes := c.postgresOn(machine)
		rig.Signal(syscall.SIGQUIT, processes...)
		rig.Signal(syscall.SIGCONT, processes...)
		rig.Await(time.Minute, func() bool { return len(c.postgresOn(machine)) == 0 })
	}
	for _, node := range nodes {
		// A disk is a mount only during the drill `full`.
		_ = syscall.Unmount(c.disk(node), syscall.MNT_DETACH)
	}
}

// inSession gives a process a session of its own, because Linux can share the CPU by sessions.
func inSession(words ...string) *exec.Cmd {
	cmd := rig.Command(words...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return cmd
}

func (c *cluster) spawn(name string, words []string, environment ...string) {
	cmd := inSession(words...)
	cmd.Env = append(os.Environ(), environment...)
	check(c.Start(name, cmd))
}

func (c *cluster) writeFile(name, text string) {
	check(os.WriteFile(c.Path(name), []byte(text), 0o600))
}

func (c *cluster) address(node string) string {
	return c.host.Address(nodePort + slices.Index(allNodes, node))
}

// start starts the cluster with one server of PostgreSQL.
func (c *cluster) start() {
	check(c.postgres.Create())
	c.startOn(rig.PostgresURL(c.host.Address(postgresPort)), nil)
}

// startOn starts nodes and supervisors. The settings and the environment are the supervisors'.
func (c *cluster) startOn(databaseURL string, settings []string, environment ...string) {
	c.writeFile("authorization", "Bearer "+c.notesToken)
	c.writeFile("token", c.nodeToken)
	c.writeFile("count-import", `echo >>"$NODE/imports"; exec "$@"`)
	supervisor := rig.Supervisor{
		DatabaseURL: databaseURL,
		Settings: append(settings,
			"consensus.expected_supervisors = 3", `router.path_key = "x-tenant"`, `router.reads = ["/notes.v1.Notes/Export"]`),
		StorageSettings: []string{fmt.Sprint("default_replication_factor = ", replicationFactor)},
	}
	for _, node := range nodes {
		c.startNode(node)
		supervisor.Nodes = append(supervisor.Nodes, rig.Node{Name: node, Address: c.address(node), Token: c.nodeToken})
	}
	for i, name := range supervisors {
		supervisor.Name = name
		supervisor.Router = c.host.Address(routerPort + i)
		check(c.Configure(supervisor))
		c.spawn(name, c.Serve(name, c.program), environment...)
	}
	waitUpTo(time.Minute, "the cluster is healthy", func() bool {
		check(c.CheckRunning())
		_, err := c.quorate("check")
		return err == nil
	})
}

// disk is the directory with both the service's data and the sidecar's log.
func (c *cluster) disk(node string) string { return c.Path(node, "disk") }

func (c *cluster) startNode(node string) {
	data := filepath.Join(c.disk(node), "notes")
	socket := "unix://" + c.Path(node, "notes.sock")
	command := rig.Sidecar{
		Name:    node,
		Listen:  c.address(node),
		Data:    filepath.Join(c.disk(node), "quorate"),
		Flags:   []string{"--service", socket, "--node-token-file", c.Path("token"), "--authorization-file", c.Path("authorization")},
		Service: []string{"python3", "-m", "faulty", "--listen", socket, "--data", data},
	}
	if c.usesCommands {
		for _, verb := range []string{"export", "import", "remove", "digest", "position"} {
			line := fmt.Sprintf("python3 %q %s %q", filepath.Join(c.source, "examples/notes/commands.py"), verb, data)
			if verb == "import" {
				line = fmt.Sprintf("sh %q %s", c.Path("count-import"), line)
			}
			command.Flags = append(command.Flags, "--"+verb, line)
		}
		command.Service = append(command.Service, "--no-snapshots")
	}
	if slices.Contains(joiningNodes, node) {
		command.Flags = append(command.Flags, "--join")
	}
	check(os.MkdirAll(c.disk(node), 0o700))
	c.spawn(node, command.Words(c.program), "NODE="+c.Path(node), "NOTES_TOKEN="+c.notesToken, "QUORATE_SERVER="+c.Socket(supervisors[0]))
}

func (c *cluster) stopNode(node string) { check(c.Process(node).Stop(syscall.SIGTERM, 90*time.Second)) }

func (c *cluster) killNode(node string) {
	rig.Signal(syscall.SIGKILL, c.pids(node)...)
	c.awaitExit(node)
}

func (c *cluster) awaitExit(name string) {
	waitUpTo(time.Minute, name+" has exited", func() bool { return !c.Process(name).IsRunning() })
}

func (c *cluster) pid(node, process string) int {
	if process == sidecar {
		return c.Process(node).Pid()
	}
	return must(strconv.Atoi(string(must(os.ReadFile(c.Path(node, "pid"))))))
}

func (c *cluster) pids(node string) []int { return []int{c.pid(node, sidecar), c.pid(node, service)} }
