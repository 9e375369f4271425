package main

// The programs of -tcp, with their clients and loads.

import (
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"quorate.test/server/tests/rig"
)

const tcpTimeout = 10 * time.Second

type tcpProgram struct {
	name, executable string
	ready            string // the sidecar's --ready
	command          func(l *lab, directory, port, sshPort string) []string
	// connect waits for the program's first start, and sets it up.
	connect func(l *lab, address string) tcpClient
	loads   []tcpLoad
}

type tcpClient struct {
	address     string
	read, write func() error
}

type tcpLoad struct {
	name, format, target string
	prepare              func(*lab, tcpClient) turn
}

// A turn applies a load for about -duration, and returns its figure.
type turn func() float64

var tcpPrograms = []tcpProgram{
	{
		name:       "Redis",
		executable: "redis-server",
		ready:      rig.RedisReady,
		command:    func(_ *lab, directory, port, _ string) []string { return rig.RedisCommand(directory, port) },
		connect:    connectToRedis,
		loads: []tcpLoad{
			{"1 client, write, p50", "%.2f ms", absent, func(l *lab, c tcpClient) turn { return l.latencyOf(c.write) }},
			{"1 client, read, p50", "%.2f ms", absent, func(l *lab, c tcpClient) turn { return l.latencyOf(c.read) }},
			{"64 clients, writes", "%.0f /s", "at least 0.25", (*lab).rateOfRedis},
		},
	},
	{
		name:       "Gitea",
		executable: "gitea",
		ready:      rig.GiteaReady,
		command:    giteaCommand,
		connect:    connectToGitea,
		loads: []tcpLoad{
			{"1 client, read, p50", "%.2f ms", "at most 1.5", func(l *lab, c tcpClient) turn { return l.latencyOf(c.read) }},
			{"1 client, write, p50", "%.2f ms", "at most 1.5", func(l *lab, c tcpClient) turn { return l.latencyOf(c.write) }},
		},
	},
}

func connectToRedis(l *lab, address string) tcpClient {
	connection := redis.NewClient(&redis.Options{Addr: address, MaxRetries: -1, ReadTimeout: tcpTimeout})
	c := tcpClient{
		address: address,
		read:    func() error { return connection.Get(l.ctx, "visits").Err() },
		write:   func() error { return connection.Incr(l.ctx, "visits").Err() },
	}
	l.poll(c.write)
	return c
}

func giteaCommand(l *lab, directory, port, sshPort string) []string {
	script, err := filepath.Abs("../../examples/gitea/start")
	l.ok(err)
	return l.GiteaCommand(script, directory, port, sshPort)
}

func connectToGitea(l *lab, address string) tcpClient {
	api := rig.NewGitea(tcpTimeout)
	c := tcpClient{
		address: address,
		read:    func() error { return api.Get(address, rig.GiteaIssues+"/1", nil) },
		write:   func() error { return api.Post(address, rig.GiteaIssues, map[string]any{"title": "benchmark"}, nil) },
	}
	l.poll(func() error { return api.Get(address, "version", nil) })
	if l.ok(api.SetUp(address)) {
		l.ok(c.write())
	}
	return c
}

// latencyOf measures the p50 of a call, in milliseconds. A failure ends the run.
func (l *lab) latencyOf(call func() error) turn {
	return func() float64 {
		var latencies []time.Duration
		for end := time.Now().Add(l.duration); len(latencies) == 0 || time.Now().Before(end); {
			start := time.Now()
			if !l.ok(call()) {
				return 0
			}
			latencies = append(latencies, time.Since(start))
		}
		return milliseconds(median(latencies))
	}
}

// rateOfRedis sizes each turn by the previous rate, because redis-benchmark takes a number of requests and no duration.
func (l *lab) rateOfRedis(c tcpClient) turn {
	const requestsMin = 20 * manyCallers
	rate := l.runRedisBenchmark(c.address, requestsMin)
	return func() float64 {
		rate = l.runRedisBenchmark(c.address, max(requestsMin, int(rate*l.duration.Seconds())))
		return rate
	}
}

func (l *lab) runRedisBenchmark(address string, requests int) (rate float64) {
	host, port, err := net.SplitHostPort(address)
	l.ok(err)
	output, err := exec.CommandContext(l.ctx, "redis-benchmark",
		"-h", host, "-p", port, "-c", strconv.Itoa(manyCallers), "-n", strconv.Itoa(requests), "-t", "set", "--csv").CombinedOutput()
	if err == nil {
		_, figures, _ := strings.Cut(string(output), `"SET",`)
		_, err = fmt.Sscanf(figures, `"%f"`, &rate)
	}
	if err != nil {
		l.fail(fmt.Errorf("redis-benchmark: %w: %s", err, output))
	}
	return rate
}
