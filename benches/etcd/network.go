package main

// A network with a round trip, for kernels without netem.
//
// All processes listen on one host, and call each other at farHost, which is routed to a TUN device. Each packet returns from there half a
// round trip later, with source and destination swapped. Unlike a TCP proxy, this also delays handshakes and keeps refused connections.

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"quorate.test/server/tests/rig"
)

const (
	farHost = "127.77.0.1"
	device  = "versus-etcd"
	mtu     = 65535
	// Further packets wait in the device's queue, which is as long.
	packetsMax = 10_000
)

type network struct {
	tun   int
	delay time.Duration
	// The forwarded packets, and the sum of their delays in nanoseconds.
	packets, delays atomic.Int64
}

// startNetwork creates the device and its route, which end with this process.
func startNetwork(nearHost rig.Host, rtt time.Duration, fail func(error)) (*network, error) {
	tun, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err == nil {
		request := must(unix.NewIfreq(device))
		request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
		err = unix.IoctlIfreq(tun, unix.TUNSETIFF, request)
	}
	if err != nil {
		return nil, fmt.Errorf("-rtt needs root and /dev/net/tun: %w", err)
	}
	if err := os.WriteFile("/proc/sys/net/ipv4/conf/"+device+"/route_localnet", []byte("1"), 0); err != nil {
		return nil, err
	}
	for _, command := range []string{
		fmt.Sprintf("link set %s up mtu %d txqueuelen %d", device, mtu, packetsMax),
		fmt.Sprintf("route add %s dev %s src %s table local", farHost, device, nearHost),
	} {
		if output, err := exec.Command("ip", strings.Fields(command)...).CombinedOutput(); err != nil {
			return nil, fmt.Errorf("ip %s: %w: %s", command, err, output)
		}
	}
	n := &network{tun: tun, delay: rtt / 2}
	go func() { fail(fmt.Errorf("the network of -rtt: %w", n.forward())) }()
	return n, nil
}

// reflected swaps the addresses of an IPv4 packet, which changes no checksum.
func reflected(packet []byte) []byte {
	const source, destination, end = 12, 16, 20
	return slices.Concat(packet[:source], packet[destination:end], packet[source:destination], packet[end:])
}

// forward returns only on an error. It waits in ppoll, because Go's timers are up to a millisecond late.
func (n *network) forward() error {
	runtime.LockOSThread()
	const highestPriority = -20
	if err := errors.Join(unix.Prctl(unix.PR_SET_TIMERSLACK, 1, 0, 0, 0), unix.Setpriority(unix.PRIO_PROCESS, unix.Gettid(), highestPriority)); err != nil {
		return err
	}
	type packet struct {
		bytes   []byte
		arrival time.Time
	}
	var queue []packet
	buffer := make([]byte, mtu)
	for {
		for len(queue) < packetsMax {
			length, err := unix.Read(n.tun, buffer)
			if errors.Is(err, unix.EAGAIN) {
				break
			} else if err != nil {
				return err
			}
			if version := buffer[0] >> 4; version == 4 {
				queue = append(queue, packet{reflected(buffer[:length]), time.Now()})
			}
		}

		for ; len(queue) > 0 && time.Since(queue[0].arrival) >= n.delay; queue = queue[1:] {
			n.packets.Add(1)
			n.delays.Add(int64(time.Since(queue[0].arrival)))
			if _, err := unix.Write(n.tun, queue[0].bytes); err != nil {
				return err
			}
		}

		var timeout *unix.Timespec
		if len(queue) > 0 {
			timeout = new(unix.NsecToTimespec(int64(max(0, n.delay-time.Since(queue[0].arrival)))))
		}
		if _, err := unix.Ppoll([]unix.PollFd{{Fd: int32(n.tun), Events: unix.POLLIN}}, timeout, nil); err != nil && !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

func (n *network) meanDelay() time.Duration { return time.Duration(n.delays.Load() / n.packets.Load()) }

// measureRoundTrip returns the p50 of TCP handshakes.
func (o options) measureRoundTrip() (time.Duration, error) {
	const handshakes = 25
	listener, err := net.Listen("tcp", o.address(0))
	if err != nil {
		return 0, err
	}
	defer listener.Close()
	var times []time.Duration
	for range handshakes {
		var start time.Time
		dialer := net.Dialer{Timeout: 10 * time.Second, Control: func(string, string, syscall.RawConn) error {
			start = time.Now()
			return nil
		}}
		connection, err := dialer.Dial("tcp", o.remote(0))
		if err != nil {
			return 0, err
		}
		times = append(times, time.Since(start))
		defer connection.Close()
	}
	return median(times), nil
}

func (all report) printRoundTrips(rtt time.Duration) {
	header := []string{"latency in round trips"}
	rows := [][]string{{writeRow}, {readRow}}
	for _, s := range systems {
		header = append(header, s.title)
		for i, row := range rows {
			rows[i] = append(row, ratio(all[s.name][row[0]].value, milliseconds(rtt)))
		}
	}
	printTable(header, rows)
}
