package rig

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
)

// Database is the name of PostgreSQL's process and data directory.
const Database = "db"

// FindPostgres returns the directory of PostgreSQL's server programs: POSTGRES_BIN, Debian's newest, or that on the PATH.
func FindPostgres() (string, error) {
	directory := os.Getenv("POSTGRES_BIN")
	if installed, _ := filepath.Glob("/usr/lib/postgresql/[1-9][0-9]/bin/initdb"); directory == "" && len(installed) > 0 {
		directory = filepath.Dir(slices.Max(installed))
	}
	initdb, err := exec.LookPath(filepath.Join(directory, "initdb"))
	if err == nil {
		initdb, err = filepath.EvalSymlinks(initdb)
	}
	if err != nil {
		return "", fmt.Errorf("PostgreSQL's server programs are missing: %w", err)
	}
	if _, err := user.Lookup("postgres"); err != nil && os.Geteuid() == 0 {
		return "", err
	}
	return filepath.Abs(filepath.Dir(initdb))
}

// AsPostgres makes root run a command as the user postgres, because PostgreSQL refuses root.
func AsPostgres(words ...string) []string {
	if os.Geteuid() != 0 {
		return words
	}
	return append([]string{"setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups", "--pdeathsig=keep"}, words...)
}

// MakePostgresDirectory creates a directory for the commands of AsPostgres.
func (s *Site) MakePostgresDirectory(name string) error {
	if os.Geteuid() != 0 {
		return os.Mkdir(s.Path(name), 0o700)
	}
	return errors.Join(os.Chmod(s.Directory, 0o711), Command("install", "-d", "-m", "700", "-o", "postgres", s.Path(name)).Run())
}

// PostgresURL is the supervisors' URL of a Postgres that they reach at this address.
func PostgresURL(address string) string { return "postgres://postgres@" + address + "/postgres" }

// Postgres is one server, which trusts all clients of its subnets.
type Postgres struct {
	Site *Site
	// Programs is the result of FindPostgres.
	Programs string
	Host     Host
	Port     int
	// Command is rig.Command, or a function that also chooses a namespace or a session.
	Command func(words ...string) *exec.Cmd
}

func (p Postgres) command(program string, arguments ...string) *exec.Cmd {
	words := AsPostgres(filepath.Join(p.Programs, program), "-D", p.Site.Path(Database))
	return p.Command(append(words, arguments...)...)
}

// Create makes the data directory, starts the server, and waits until it accepts connections.
func (p Postgres) Create() error {
	if err := p.Site.MakePostgresDirectory(Database); err != nil {
		return err
	}
	initdb := p.command("initdb", "--no-sync", "--auth=trust", "--encoding=UTF8", "--locale=C", "--username=postgres")
	initdb.Dir = p.Site.Directory
	if output, err := initdb.CombinedOutput(); err != nil {
		return fmt.Errorf("initdb: %w: %s", err, output)
	}
	if err := os.WriteFile(p.Site.Path(Database, "pg_hba.conf"), []byte("host all all samenet trust\n"), 0o600); err != nil {
		return err
	}
	if err := p.Start(); err != nil {
		return err
	}
	return p.AwaitReady()
}

// Start does not wait for the server's recovery.
func (p Postgres) Start() error {
	// Shared memory of System V ends with an IPC namespace, also after SIGKILL.
	server := p.command("postgres", "-h", string(p.Host), "-p", strconv.Itoa(p.Port), "-k", "", "-c", "dynamic_shared_memory_type=sysv")
	return p.Site.Start(Database, server)
}

// AwaitReady waits until the server accepts connections.
func (p Postgres) AwaitReady() error {
	isReady := false
	Await(Patience, func() bool {
		status, _ := os.ReadFile(p.Site.Path(Database, "postmaster.pid"))
		isReady = bytes.Contains(status, []byte("\nready"))
		return isReady || !p.Site.Process(Database).IsRunning()
	})
	if !isReady {
		return fmt.Errorf("PostgreSQL has not started: see %s", p.Site.Log(Database))
	}
	return nil
}

// Crash is an immediate shutdown, after which the next start replays the WAL.
func (p Postgres) Crash() error {
	if server := p.Site.Process(Database); server != nil {
		return server.Stop(syscall.SIGQUIT, Patience)
	}
	return nil
}
