// Package rig runs clusters of real processes for tests and benchmarks: PostgreSQL, sidecars, supervisors and services.
// All settings are quorate's defaults, unless the caller adds its own. It needs Linux.
package rig

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// Patience is the time after which a wait counts as hung.
const Patience = 2 * time.Minute

// A Site has the files and the named processes of one cluster.
type Site struct {
	Directory string
	// OnExit, if set, is called when a process exits although its MayExit is false.
	OnExit func(error)

	processes sync.Map // the latest *Process of each name
}

// NewSite takes an empty directory, which the caller removes.
func NewSite(directory string) (*Site, error) {
	s := &Site{Directory: directory}
	return s, os.Mkdir(s.Logs(), 0o755)
}

// Path returns a path below the site's directory.
func (s *Site) Path(names ...string) string {
	return filepath.Join(s.Directory, filepath.Join(names...))
}

// Logs is the directory with the output of all processes.
func (s *Site) Logs() string { return s.Path("logs") }

// Log is the file with the output of all processes of this name.
func (s *Site) Log(name string) string { return filepath.Join(s.Logs(), name+".log") }

// Start runs a command in the site's directory. The process ends at the latest with this program.
func (s *Site) Start(name string, cmd *exec.Cmd) error {
	output, err := os.OpenFile(s.Log(name), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer output.Close()
	cmd.Dir = s.Directory
	cmd.Stdout = output
	cmd.Stderr = output
	cmd.SysProcAttr = cmp.Or(cmd.SysProcAttr, &syscall.SysProcAttr{Setpgid: true})
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}

	p := &Process{name: name, cmd: cmd, exited: make(chan struct{})}
	s.processes.Store(name, p)
	go p.reap(s.OnExit)
	return nil
}

// Process returns the latest process of this name, or nil.
func (s *Site) Process(name string) *Process {
	if p, exists := s.processes.Load(name); exists {
		return p.(*Process)
	}
	return nil
}

// CheckRunning returns an error if a process has exited although its MayExit is false.
func (s *Site) CheckRunning() error {
	for _, value := range s.processes.Range {
		if p := value.(*Process); !p.IsRunning() && !p.MayExit.Load() {
			return p.unexpectedExit()
		}
	}
	return nil
}

// Close kills all processes.
func (s *Site) Close() {
	for name, p := range s.processes.Range {
		signal := syscall.SIGKILL
		if name == Database {
			// SIGKILL would leave PostgreSQL's shared memory behind.
			signal = syscall.SIGQUIT
		}
		_ = p.(*Process).Stop(signal, Patience)
	}
}

// Logged returns the lines that contain a text, each after the name of its process.
func (s *Site) Logged(text string, names ...string) (lines []string, err error) {
	for _, name := range names {
		content, err := os.ReadFile(s.Log(name))
		if err != nil {
			return nil, err
		}
		for line := range strings.Lines(string(content)) {
			if strings.Contains(line, text) {
				lines = append(lines, name+": "+strings.TrimSpace(line))
			}
		}
	}
	return lines, nil
}

// ShowLogs writes the end of each log in a directory.
func ShowLogs(to io.Writer, directory string) {
	files, _ := filepath.Glob(filepath.Join(directory, "*.log"))
	for _, file := range files {
		text, _ := os.ReadFile(file)
		lines := slices.Collect(strings.Lines(string(text)))
		fmt.Fprintf(to, "== %s\n%s", filepath.Base(file), strings.Join(lines[max(0, len(lines)-10):], ""))
	}
}

// Await polls a condition with backoff, and returns whether it became true in time.
func Await(timeout time.Duration, condition func() bool) bool {
	deadline := time.Now().Add(timeout)
	for pause := 10 * time.Millisecond; !condition(); pause = min(2*pause, 400*time.Millisecond) {
		if time.Now().After(deadline) {
			return false
		}
		time.Sleep(pause)
	}
	return true
}

// CannotRun exits with 77, the code of a test that lacks a tool or a privilege.
func CannotRun(reason any) {
	fmt.Fprintln(os.Stderr, "not tested:", reason)
	os.Exit(77)
}
