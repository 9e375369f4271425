package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const (
	waitTimeout = 90 * time.Second
	clockTick   = 10 * time.Millisecond // USER_HZ, the unit of /proc/PID/stat
)

// A lab has the processes of one system. Its first error cancels ctx, which ends all loads and waits.
type lab struct {
	options
	ctx       context.Context
	fail      context.CancelCauseFunc
	directory string
	processes map[string]*exec.Cmd
}

// ok records an error, and returns whether the run goes on.
func (l *lab) ok(err error) bool {
	if err != nil {
		l.fail(err)
	}
	return l.ctx.Err() == nil
}

func (l *lab) path(name string) string { return filepath.Join(l.directory, name) }

// address is where a process listens.
func (o options) address(offset int) string { return fmt.Sprint(nearHost, ":", o.port+offset) }

// remote is where other hosts reach an address.
func (o options) remote(offset int) string {
	if o.rtt == 0 {
		return o.address(offset)
	}
	return fmt.Sprint(farHost, ":", o.port+offset)
}

func (l *lab) start(name string, command ...string) { l.startAs(nil, name, command...) }

func (l *lab) startAs(user *syscall.Credential, name string, command ...string) {
	output, err := os.OpenFile(l.path(name+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	defer output.Close()
	process := exec.Command(command[0], command[1:]...)
	process.Dir, process.Stdout, process.Stderr = l.directory, output, output
	process.SysProcAttr = &syscall.SysProcAttr{Credential: user, Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if l.ok(err) {
		l.ok(process.Start())
	}
	if process.Process != nil {
		l.processes[name] = process
	}
}

func (l *lab) pids(names ...string) (pids []int) {
	for _, name := range names {
		if process := l.processes[name]; process != nil {
			pids = append(pids, process.Process.Pid)
		}
	}
	return pids
}

// checkRunning fails the run if a process has exited.
func (l *lab) checkRunning() {
	for name, process := range l.processes {
		if status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", process.Process.Pid)); bytes.Contains(status, []byte("(zombie)")) {
			l.fail(fmt.Errorf("%s has exited", name))
		}
	}
}

func signalAll(signal syscall.Signal, pids []int) {
	for _, pid := range pids {
		_ = syscall.Kill(pid, signal) // It may have exited.
	}
}

// reap waits until a process has exited.
func (l *lab) reap(name string) error {
	process := l.processes[name]
	delete(l.processes, name)
	if process == nil {
		return nil
	} else if err := process.Wait(); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

func (l *lab) stop(name string, signal syscall.Signal) {
	signalAll(signal, l.pids(name))
	_ = l.reap(name)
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
