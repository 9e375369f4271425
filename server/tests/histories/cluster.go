package main

// Three nodes, three supervisors and PostgreSQL, each in a network namespace on one bridge. `run` starts this program in namespaces of
// its own, so every process that it sees is its own, and all end with it.

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"quorate.test/server/tests/rig"
)

var (
	nodes        = []string{"g1", "g2", "g3"}
	supervisors  = []string{"s1", "s2", "s3"}
	hosts        = slices.Concat(nodes, supervisors, []string{database})
	repositories = []string{"telling", quiet}
	machines     = append(slices.Clone(hosts), clone)
)

const (
	database = rig.Database
	// A spare machine, on which a copy of a node can run.
	clone = "clone"
	// The other sidecars start their service. This node's runs apart, and its sidecar outlives it.
	apart, apartService = "g3", "g3-service"

	nodePort, routerPort = "2305", "8480"
	databasePort         = 5432
	token                = "the-token-of-the-nodes-in-this-test"
)

func addressOf(host string) string {
	return fmt.Sprintf("10.231.0.%d", 11+slices.Index(machines, host))
}

func except(all []string, some ...string) []string {
	return slices.DeleteFunc(slices.Clone(all), func(one string) bool { return slices.Contains(some, one) })
}

type cluster struct {
	*rig.Site
	postgres   rig.Postgres
	programs   map[string]string // by host: its quorate
	hasVolumes bool              // each node has a file system of its own
	hasFiles   bool              // sidecars replicate files, so the service runs on primaries only
	// serviceOf returns the command of a node's service, and the flags that tell the sidecar about it.
	serviceOf func(node string) (command, flags []string)
	// listenersOf, if set, returns a router's TCP listeners.
	listenersOf func(router string) []rig.Listener
	namespaces  map[string]string // by host: the id of a process in it
	tables      atomic.Int64
}

func newCluster(directory string) *cluster {
	programs, err := rig.FindPostgres()
	if err != nil {
		rig.CannotRun(err)
	}
	site, err := rig.NewSite(directory)
	must(err)
	site.OnExit = must

	c := &cluster{Site: site, programs: map[string]string{}}
	for _, host := range machines {
		c.programs[host] = *program
	}
	c.postgres = rig.Postgres{
		Site:     site,
		Programs: programs,
		Host:     rig.Host(addressOf(database)),
		Port:     databasePort,
		Command:  func(words ...string) *exec.Cmd { return c.inside(database, words...) },
	}
	return c
}

func (c *cluster) inside(host string, words ...string) *exec.Cmd {
	cmd := exec.Command("nsenter", append([]string{"--net", "--target", c.namespaces[host]}, words...)...)
	cmd.Dir, cmd.Env = c.Directory, []string{"PATH=" + os.Getenv("PATH")}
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
	mustRun(exec.Command("ip", "-batch", "-"), "link add name hub type bridge\naddress add 10.231.0.1/24 dev hub\nlink set hub up\nlink set lo up\n")
	c.namespaces = map[string]string{}
	for _, host := range machines {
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

func (c *cluster) spawn(name string, cmd *exec.Cmd) { must(c.Start(name, cmd)) }

func (c *cluster) start(host string) {
	switch {
	case host == database:
		must(c.postgres.Start())
	case slices.Contains(supervisors, host):
		c.spawn(host, c.inside(host, c.Serve(host, c.programs[host])...))
	case c.hasFiles:
		command, _ := c.serviceOf(host)
		c.spawn(host, c.inside(host, slices.Concat(c.sidecar(host, host), []string{"--"}, command)...))
	default:
		sidecar := c.sidecar(host, host)
		if host == apart {
			c.spawn(host, c.inside(host, sidecar...))
			sidecar = nil
		}
		c.startService(host, sidecar)
	}
}

// sidecar returns the command of a sidecar, which sees the boot id of its host.
func (c *cluster) sidecar(host, name string) []string {
	_, flags := c.serviceOf(host)
	propagation, logSize := "slave", "512"
	if c.hasFiles {
		// A mount that it leaks outlives it, as on a real host. Cuts fill any log, and the disks are in memory.
		propagation, logSize = "unchanged", "64"
	}
	sidecar := rig.Sidecar{
		Name:   name,
		Listen: addressOf(host) + ":" + nodePort,
		Data:   c.Path(host, "quorate"),
		Flags:  append([]string{"--node-token-file", c.Path("token"), "--log-size", logSize}, flags...),
	}
	return sidecar.Words(
		"unshare", "--mount", "--propagation", propagation, "sh", "-ec", `mount --bind "$0" /proc/sys/kernel/random/boot_id; exec "$@"`, c.Path(host+".boot"),
		c.programs[host],
	)
}

// journals is the service of service.go.
func (c *cluster) journals(node string) (command, flags []string) {
	return []string{os.Args[0], "serve", c.Path(node)}, []string{"--service", "unix://" + c.Path(node+".sock")}
}

// startService starts a node's service, through the sidecar if that is given.
func (c *cluster) startService(node string, sidecar []string) {
	must(os.RemoveAll(c.Path(node + ".pid")))
	service, _ := c.serviceOf(node)
	if sidecar == nil {
		c.spawn(apartService, c.inside(node, service...))
	} else {
		c.spawn(node, c.inside(node, slices.Concat(sidecar, []string{"--"}, service)...))
	}
	c.service(node)
}

// service returns the process id of a node's service.
func (c *cluster) service(node string) (id int) {
	if !rig.Await(patience, func() bool {
		text, _ := os.ReadFile(c.Path(node + ".pid"))
		id, _ = strconv.Atoi(string(text))
		return id > 0
	}) {
		must(fmt.Errorf("the service of %s has not started", node))
	}
	return id
}

// end sends a signal to a process, and waits for its end.
func (c *cluster) end(name string, signal syscall.Signal) {
	must(c.Process(name).Stop(signal, patience))
}

func (c *cluster) id(name string) int { return c.Process(name).Pid() }

// stop ends the processes of a host.
func (c *cluster) stop(host string, signal syscall.Signal) {
	c.end(host, signal)
	if c.hasFiles && slices.Contains(nodes, host) {
		mustAwait("no process is left on "+host, func() bool { return len(c.processesOn(host)) == 0 })
		return
	}
	if host == apart {
		c.end(apartService, signal)
	}
	if slices.Contains(nodes, host) && !rig.Await(patience, func() bool { return syscall.Kill(c.service(host), 0) != nil }) {
		must(fmt.Errorf("the service of %s has outlived its sidecar", host))
	}
}

// endService ends a node's service. A sidecar that has started it may exit, or start it again.
func (c *cluster) endService(node string, signal syscall.Signal) (restart func()) {
	if node == apart {
		c.end(apartService, signal)
		return func() { c.startService(node, nil) }
	}
	sidecar, service := c.Process(node), c.service(node)
	sidecar.MayExit.Store(true)
	must(syscall.Kill(service, signal))
	mustAwait(node+" notices the end of its service", func() bool { return !sidecar.IsRunning() || c.service(node) != service })
	return func() {
		sidecar.MayExit.Store(false)
		if !sidecar.IsRunning() {
			c.start(node)
		}
	}
}

// quorate runs a command, and returns what it printed.
func (c *cluster) quorate(words ...string) (string, error) {
	return c.quorateAt(supervisors, words...)
}

func (c *cluster) quorateAt(asked []string, words ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	return c.CLI(ctx, c.programs[supervisors[0]], asked, words...)
}

// A record is what quorate says about a repository.
type record struct {
	Path, Primary string
	Healthy       []string
	UpToDate      []string `json:"up_to_date"`
}

func (r record) isWhole() bool { return len(r.Healthy) == len(nodes) && len(r.UpToDate) == len(nodes) }

// records returns all repositories by path, or none if no supervisor responds.
func (c *cluster) records() map[string]record {
	text, _ := c.quorate("repo", "list", "-o", "jsonl")
	records := map[string]record{}
	for line := range strings.Lines(text) {
		var r record
		if json.Unmarshal([]byte(line), &r) == nil {
			records[r.Path] = r
		}
	}
	return records
}

// operate runs an operation that must succeed.
func (c *cluster) operate(words ...string) {
	_, err := c.quorate(append(words, "--reason", "test", "--yes")...)
	must(err)
}

func (c *cluster) add(path string) { c.operate("repo", "add", path) }

// switchover waits for its target, because only an up-to-date replica may become primary. Any other error ends the run.
func (c *cluster) switchover(path, node string) {
	var err error
	mustAwait(node+" is up to date", func() bool {
		_, err = c.quorate("switchover", path, "--to", node, "--reason", "test", "--yes")
		return err == nil || !strings.Contains(err.Error(), "its replica is outdated")
	})
	must(err)
}

// configure writes the supervisors' files, with the address of one of these hosts for each node.
func (c *cluster) configure(at []string) {
	supervisor := rig.Supervisor{
		DatabaseURL: rig.PostgresURL(c.postgres.Host.Address(databasePort)),
		Settings: []string{
			"consensus.expected_supervisors = 3",
			"router.plaintext = true",
			`start_timeout = "10m"`, // A fault may keep the database away.
		},
	}
	if c.hasFiles {
		supervisor.Settings = append(supervisor.Settings, fmt.Sprintf("router.default_path = %q", repositories[0]))
	}
	for i, node := range nodes {
		supervisor.Nodes = append(supervisor.Nodes, rig.Node{Name: node, Address: addressOf(at[i]) + ":" + nodePort, Token: token})
	}
	for _, host := range supervisors {
		supervisor.Name = host
		supervisor.Router = addressOf(host) + ":" + routerPort
		if c.listenersOf != nil {
			supervisor.Listeners = c.listenersOf(host)
		}
		must(c.Configure(supervisor))
	}
}

func (c *cluster) boot() {
	c.prepareDisks()
	c.connect()
	must(os.WriteFile(c.Path("token"), []byte(token), 0o600))
	must(c.postgres.Create())
	c.configure(nodes)
	each(except(hosts, database), c.start)
	for _, supervisor := range supervisors {
		mustAwait(supervisor+" sees all nodes", func() bool {
			// Its exit code also counts warnings.
			status, _ := c.quorateAt([]string{supervisor}, "status")
			return strings.Contains(status, fmt.Sprintf("%d of %[1]d healthy", len(nodes)))
		})
	}
}
