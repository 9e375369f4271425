package rig

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

// A Process is a child that Site.Start has started.
type Process struct {
	// MayExit is whether the test expects the process to exit.
	MayExit atomic.Bool

	name   string
	cmd    *exec.Cmd
	exited chan struct{}
	result error // valid once exited is closed
}

// Command makes a command of a program and its arguments.
func Command(words ...string) *exec.Cmd { return exec.Command(words[0], words[1:]...) }

func (p *Process) reap(onExit func(error)) {
	p.result = p.cmd.Wait()
	if onExit != nil && !p.MayExit.Load() {
		onExit(p.unexpectedExit())
	}
	close(p.exited)
}

func (p *Process) unexpectedExit() error {
	return fmt.Errorf("%s has ended by itself: %v", p.name, p.cmd.ProcessState)
}

// Pid returns the process id.
func (p *Process) Pid() int { return p.cmd.Process.Pid }

// IsRunning is also true for a frozen process.
func (p *Process) IsRunning() bool {
	select {
	case <-p.exited:
		return false
	default:
		return true
	}
}

// Wait waits for the exit, and returns an error unless its code is 0.
func (p *Process) Wait() error {
	p.MayExit.Store(true)
	<-p.exited
	if p.result != nil {
		return fmt.Errorf("%s: %w", p.name, p.result)
	}
	return nil
}

// Stop sends a signal, and waits for the exit, whatever its code.
func (p *Process) Stop(signal syscall.Signal, timeout time.Duration) error {
	p.MayExit.Store(true)
	// It fails only if the process has exited already.
	_ = p.cmd.Process.Signal(signal)
	for late := time.After(timeout); ; {
		select {
		case <-p.exited:
			return nil
		case <-time.After(time.Second):
			// A process in the background ignores SIGINT until it has installed its handler.
			if signal == syscall.SIGINT {
				_ = p.cmd.Process.Signal(signal)
			}
		case <-late:
			return fmt.Errorf("%s still runs after the signal %q", p.name, signal)
		}
	}
}

// Signal signals processes that may have exited.
func Signal(signal syscall.Signal, pids ...int) {
	for _, pid := range pids {
		// Other numbers mean whole groups.
		if pid > 0 {
			_ = syscall.Kill(pid, signal)
		}
	}
}

// Descendants returns the children of processes, their children, and so on.
func Descendants(parents ...int) (pids []int) {
	processes, _ := filepath.Glob("/proc/[0-9]*")
	children := map[int][]int{}
	for _, process := range processes {
		pid, _ := strconv.Atoi(filepath.Base(process))
		parent := StatusField(pid, "PPid")
		children[parent] = append(children[parent], pid)
	}
	for _, parent := range parents {
		pids = append(pids, children[parent]...)
	}
	for i := 0; i < len(pids); i++ {
		pids = append(pids, children[pids[i]]...)
	}
	return pids
}

// StatusField returns a number from /proc/PID/status, or 0 if the process has exited.
func StatusField(pid int, name string) (value int) {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, rest, _ := strings.Cut(string(status), "\n"+name+":")
	_, _ = fmt.Sscan(rest, &value)
	return value
}
