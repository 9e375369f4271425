// Runs the conformance suite on each route to its service. `test` builds and starts it.
package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"quorate.test/server/tests/rig"
)

const supervisor, routerPort, sidecarPort = "s1", rig.FirstPort, rig.FirstPort + 1

var (
	program   = flag.String("program", "", "quorate")
	tools     = flag.String("tools", "", "the directory with connectconformance, announce and node")
	directory = flag.String("directory", "", "an empty directory")
)

// A route is a way from the suite to the service.
type route struct {
	name string
	// methodsAre is `reads` or `writes`, and empty without a router.
	methodsAre  string
	hasSidecars bool
}

var routes = []route{
	{name: "directly"},
	{name: "reads", methodsAre: "reads"},
	{name: "writes", methodsAre: "writes"},
	{name: "reads through sidecars", methodsAre: "reads", hasSidecars: true},
	{name: "writes through sidecars", methodsAre: "writes", hasSidecars: true},
}

func (r route) isReplicated() bool { return r.hasSidecars && r.methodsAre == "writes" }

type cluster struct {
	*rig.Site
	route
	host rig.Host
}

func tool(name string) string { return filepath.Join(*tools, name) }

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	flag.Parse()
	host, release, err := rig.ReserveLoopback()
	must(err)
	defer release()

	var failed []string
	for _, r := range routes {
		if !r.passes(host) {
			failed = append(failed, r.name)
		}
	}
	if len(failed) > 0 {
		log.Fatal("cases failed: ", strings.Join(failed, ", "))
	}
}

func (r route) passes(host rig.Host) bool {
	own, err := os.MkdirTemp(*directory, "")
	must(err)
	site, err := rig.NewSite(own)
	must(err)
	defer site.Close()
	c := cluster{site, r, host}

	nodes := c.startService()
	if r.methodsAre == "" {
		return c.check(nodes[0].Address, nil, "--known-failing", "@known-failing.txt")
	}
	if r.hasSidecars {
		for i, node := range nodes {
			nodes[i].Address = c.startSidecar(node, sidecarPort+i)
		}
	}
	skipped := patterns("known-failing.txt")
	if r.isReplicated() {
		skipped = append(skipped, patterns("sidecar-writes.txt")...)
	}
	return c.check(c.startRouter(nodes), skipped)
}

func (c cluster) await(timeout time.Duration, what string, condition func() bool) {
	if !rig.Await(timeout, func() bool { return c.CheckRunning() != nil || condition() }) || c.CheckRunning() != nil {
		rig.ShowLogs(os.Stderr, c.Logs())
		log.Fatal(errors.Join(errors.New("waited in vain until "+what), c.CheckRunning()))
	}
}

// startService starts one process that serves as three nodes.
func (c cluster) startService() (nodes []rig.Node) {
	command := []string{tool("node")}
	if c.hasSidecars {
		// Sidecars give each write a deadline, and the suite expects only those of its clients.
		command = append(command, "-plain", "-hide-sidecar-deadline")
	}
	must(c.Start("service", rig.Command(command...)))
	var ports []byte
	c.await(time.Minute, "the service names its ports", func() bool {
		ports, _ = os.ReadFile(c.Log("service"))
		return bytes.HasSuffix(ports, []byte("\n"))
	})
	for i, port := range strings.Fields(string(ports)) {
		nodes = append(nodes, rig.Node{Name: fmt.Sprint("g", i+1), Address: "127.0.0.1:" + port})
	}
	return nodes
}

func (c cluster) startSidecar(service rig.Node, port int) (address string) {
	// The service has no data, so its snapshots are empty.
	flags := []string{"--service", "tcp://" + service.Address, "--export", "true", "--import", "true", "--remove", "true"}
	// Responses repeat the request's metadata, in random order and with `quorate-role`.
	for _, method := range []string{"Unary", "ClientStream", "ServerStream", "BidiStream"} {
		flags = append(flags, "--volatile", "/connectrpc.conformance.v1.ConformanceService/"+method)
	}
	// The suite asks for a hundred ambiguous statuses. Each costs a wait for the handler, and without a digest a failover.
	// A constant digest would not count.
	flags = append(flags, "--digest", "printenv QUORATE_PATH", "--handler-timeout", "10ms")
	address = c.host.Address(port)
	sidecar := rig.Sidecar{Name: service.Name, Listen: address, Data: c.Path(service.Name), Flags: flags}
	must(c.Start(service.Name, rig.Command(sidecar.Words(*program)...)))
	c.await(time.Minute, service.Name+" listens", func() bool {
		connection, err := net.Dial("tcp", address)
		return err == nil && connection.Close() == nil
	})
	return address
}

func (c cluster) quorate(words ...string) error {
	_, err := c.CLI(context.Background(), *program, []string{supervisor}, words...)
	return err
}

func (c cluster) startRouter(nodes []rig.Node) (address string) {
	settings := []string{
		// The suite sends no path, so each content type is a repository.
		`router.path_key = "content-type"`,
		"router." + c.methodsAre + ` = ["/connectrpc.conformance.*"]`,
	}
	if c.isReplicated() {
		// The errors that the suite asks for look like those of a failing primary.
		settings = append(settings, "router.replace_failing_primary = false")
	}
	address = c.host.Address(routerPort)
	must(c.Configure(rig.Supervisor{Name: supervisor, DatabaseURL: "sqlite:" + c.Path("quorate.db"), Router: address, Nodes: nodes, Settings: settings}))
	must(c.Start(supervisor, rig.Command(c.Serve(supervisor, *program)...)))
	c.await(time.Minute, "the supervisor responds", func() bool { return c.quorate("status") == nil })

	for _, path := range []string{"application/grpc", "application/grpc+proto", "application/grpc+foo", "image/jpeg"} {
		must(c.quorate("repo", "add", path, "--reason", "test", "--yes"))
	}
	return address
}
