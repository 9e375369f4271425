package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"

	"quorate.test/server/tests/rig"
)

const (
	waitTimeout = 90 * time.Second
	clockTick   = 10 * time.Millisecond // USER_HZ, the unit of /proc/PID/stat
)

// A lab has the processes of one system. Its first error cancels ctx, which ends all loads and waits.
type lab struct {
	options
	*rig.Site
	ctx  context.Context
	fail context.CancelCauseFunc

	serviceFlags, sidecarFlags []string
	// program takes the place of etcd behind sidecars with --files.
	program *tcpProgram
}

// ok records an error, and returns whether the run goes on.
func (l *lab) ok(err error) bool {
	if err != nil {
		l.fail(err)
	}
	return l.ctx.Err() == nil
}

// address is where a process listens.
func (o options) address(offset int) string { return o.host.Address(o.port + offset) }

// remote is where other hosts reach an address.
func (o options) remote(offset int) string {
	if o.rtt == 0 {
		return o.address(offset)
	}
	return fmt.Sprint(farHost, ":", o.port+offset)
}

func (l *lab) start(name string, command ...string) {
	if l.ok(nil) {
		l.ok(l.Start(name, rig.Command(command...)))
	}
}

func (l *lab) pids(names ...string) (pids []int) {
	for _, name := range names {
		if process := l.Process(name); process != nil && !process.MayExit.Load() {
			pids = append(pids, process.Pid())
		}
	}
	return pids
}

// stop kills a process, if it runs, and waits for its exit.
func (l *lab) stop(name string) {
	if process := l.Process(name); process != nil {
		l.ok(process.Stop(syscall.SIGKILL, waitTimeout))
	}
}

func (l *lab) sleep(duration time.Duration) {
	select {
	case <-l.ctx.Done():
	case <-time.After(duration):
	}
}

func (l *lab) wait(what string, condition func() bool) { l.waitUpTo(waitTimeout, what, condition) }

func (l *lab) waitUpTo(timeout time.Duration, what string, condition func() bool) {
	for start := time.Now(); l.ctx.Err() == nil && !condition(); l.sleep(100 * time.Millisecond) {
		if time.Since(start) > timeout {
			l.fail(fmt.Errorf("waited %v until %s", timeout, what))
		}
	}
}

// cpu returns the user and system time of processes.
func (l *lab) cpu(pids []int) (total time.Duration) {
	for _, pid := range pids {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		if !l.ok(err) {
			return 0
		}
		afterName := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
		for _, text := range afterName[11:13] {
			ticks, err := strconv.Atoi(text)
			l.ok(err)
			total += time.Duration(ticks) * clockTick
		}
	}
	return total
}
