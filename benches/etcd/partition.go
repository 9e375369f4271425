package main

// Partitions on loopback. All hosts share an address, so each sidecar runs under a group id by which nftables knows its packets.

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"syscall"
)

const (
	firstGroup = 61_000
	// namespaceMarker is a variable that is set once the benchmark has its own network namespace.
	namespaceMarker = "BENCHMARK_HAS_NAMESPACE"
)

// enterNetworkNamespace restarts the benchmark in a network namespace, so that partitions leave the machine's firewall alone.
func enterNetworkNamespace() error {
	if os.Getenv(namespaceMarker) != "" {
		return exec.Command("ip", "link", "set", "lo", "up").Run()
	}
	words := slices.Concat([]string{"unshare", "--net", must(os.Executable())}, os.Args[1:])
	return syscall.Exec(executable("unshare"), words, append(os.Environ(), namespaceMarker+"=1"))
}

// inGroupOf returns the command that runs a program under a member's group id.
func inGroupOf(member int, program string) []string {
	return []string{"setpriv", "--regid", strconv.Itoa(firstGroup + member), "--keep-groups", "--pdeathsig", "keep", program}
}

// isolateMember drops what a sidecar sends to other hosts, and what arrives at its port. A drop on output would tell the sender.
func (q *quorate) isolateMember(member int) (heal func()) {
	q.nft(fmt.Sprintf(`table ip partition {
		chain output { type filter hook output priority 0; meta skgid %[1]d ip saddr %[2]s mark set 1; meta skgid %[1]d ip daddr %[2]s mark set 1; }
		chain input { type filter hook input priority 0; mark 1 drop; tcp dport %[3]d drop; }
	}`, firstGroup+member, q.host, q.port+sidecarPort+member))
	return func() { q.nft("delete table ip partition") }
}

func (l *lab) nft(script string) {
	if output, err := exec.Command("nft", script).CombinedOutput(); err != nil {
		l.fail(fmt.Errorf("nft: %w: %s", err, output))
	}
}
