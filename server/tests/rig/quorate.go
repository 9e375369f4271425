package rig

// The command lines and configurations of sidecars and supervisors, and the supervisors' CLI and API.

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"
)

// A Sidecar is the command line of `quorate sidecar`.
type Sidecar struct {
	Name, Listen, Data string
	Flags              []string
	// Service is the command that the sidecar starts, if any.
	Service []string
}

// Words returns the whole command. The program is quorate, perhaps after a wrapper.
func (s Sidecar) Words(program ...string) []string {
	words := slices.Concat(program, []string{"sidecar", "--name", s.Name, "--listen", s.Listen, "--data", s.Data}, s.Flags)
	if len(s.Service) == 0 {
		return words
	}
	return slices.Concat(words, []string{"--"}, s.Service)
}

// A Node is an entry of the virtual storage. Its token can be empty.
type Node struct{ Name, Address, Token string }

// A Listener takes TCP connections for the program's {port}, or for the one that Port names.
type Listener struct{ Listen, Port string }

// A Supervisor is the configuration of `quorate serve`, with a router and one virtual storage.
type Supervisor struct {
	Name, DatabaseURL, Router string
	Nodes                     []Node
	Listeners                 []Listener
	// Further lines of TOML, with dotted keys: at the top level, and in the virtual storage.
	Settings, StorageSettings []string
}

// Configure writes a supervisor's file.
func (s *Site) Configure(supervisor Supervisor) error {
	lines := slices.Concat([]string{
		fmt.Sprintf("name = %q", supervisor.Name),
		fmt.Sprintf("database.url = %q", supervisor.DatabaseURL),
		fmt.Sprintf("server.socket = %q", s.Socket(supervisor.Name)),
		fmt.Sprintf("router.listen = %q", supervisor.Router),
	}, supervisor.Settings, []string{"[[virtual_storage]]", `name = "default"`}, supervisor.StorageSettings)
	for _, node := range supervisor.Nodes {
		lines = append(lines, "[[virtual_storage.node]]", fmt.Sprintf("storage = %q\naddress = %q", node.Name, "tcp://"+node.Address))
		if node.Token != "" {
			lines = append(lines, fmt.Sprintf("token = %q", node.Token))
		}
	}
	for _, listener := range supervisor.Listeners {
		// A rig's network has no other clients.
		lines = append(lines, "[[router.tcp]]", fmt.Sprintf("listen = %q", listener.Listen), "program_authenticates = true")
		if listener.Port != "" {
			lines = append(lines, fmt.Sprintf("port = %q", listener.Port))
		}
	}
	return os.WriteFile(s.Path(supervisor.Name+".toml"), []byte(strings.Join(lines, "\n")+"\n"), 0o600)
}

// Serve returns the command of a configured supervisor. The program is quorate, perhaps after a wrapper.
func (s *Site) Serve(supervisor string, program ...string) []string {
	return slices.Concat(program, []string{"serve", "--config", s.Path(supervisor + ".toml")})
}

// Socket is the path of the API of a supervisor.
func (s *Site) Socket(supervisor string) string { return s.Path(supervisor + ".sock") }

// CLI runs a command at the first of the supervisors that responds, and returns its output, which an error includes too.
func (s *Site) CLI(ctx context.Context, program string, supervisors []string, words ...string) (string, error) {
	var sockets []string
	for _, supervisor := range supervisors {
		sockets = append(sockets, s.Socket(supervisor))
	}
	cmd := exec.CommandContext(ctx, program, append([]string{"--server", strings.Join(sockets, ",")}, words...)...)
	cmd.Env = slices.DeleteFunc(os.Environ(), func(variable string) bool {
		return strings.HasPrefix(variable, "QUORATE_") || strings.HasPrefix(variable, "RUST_LOG=")
	})
	output, err := cmd.CombinedOutput()
	text := strings.TrimSpace(string(output))
	if err != nil {
		err = fmt.Errorf("quorate %s: %w: %s", strings.Join(words, " "), err, text)
	}
	return text, err
}

// Get decodes a response of a supervisor's API. Polling with it disturbs a measurement less than the CLI does.
func (s *Site) Get(supervisor, route string, timeout time.Duration, body any) error {
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", s.Socket(supervisor))
	}
	api := http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}, Timeout: timeout}
	response, err := api.Get("http://localhost/api/v1/" + route)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	return json.NewDecoder(response.Body).Decode(body)
}

// PauseMax is the longest silence after which supervisors give a node a longer timeout. Repeated freezes must outlast it.
const PauseMax = 5 * time.Second

// An Explanation is the data of the route `explain`.
type Explanation struct {
	Primary      string
	Availability struct{ Copies int }
	Replicas     []Replica
}

// A Replica is a node in an Explanation.
type Replica struct{ Storage, Verdict string }

// IsHealthy is whether the node has a replica, and the supervisors have voted it healthy.
func (e Explanation) IsHealthy(node string) bool {
	return slices.Contains(e.Replicas, Replica{node, "healthy"})
}
