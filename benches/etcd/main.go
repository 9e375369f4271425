// Compares quorate with etcd, and with the service that it replicates. See README.md.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"time"
)

type options struct {
	binary, service, postgres string
	duration                  time.Duration
	trials, port              int
}

// must exits on an error, so it is only for times when no system runs.
func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func version(program string) (string, error) {
	output, err := exec.Command(program, "--version").Output()
	line, _, _ := strings.Cut(string(output), "\n")
	return strings.Replace(line, "Version: ", "", 1), err
}

// run measures one system, and stops its processes. After a failure it keeps the directory.
func (o options) run(interrupt context.Context, name string, measure func(*lab, results)) (results, error) {
	log.Print(name)
	ctx, fail := context.WithCancelCause(interrupt)
	defer fail(nil)
	l, r := &lab{o, ctx, fail, must(os.MkdirTemp("", "versus-etcd-")), map[string]*exec.Cmd{}}, results{}
	measure(l, r)
	for process := range l.processes {
		l.stop(process, syscall.SIGKILL)
	}
	if err := context.Cause(ctx); err != nil {
		return nil, fmt.Errorf("%s: %w; the logs are in %s", name, err, l.directory)
	}
	return r, os.RemoveAll(l.directory)
}

func main() {
	log.SetFlags(log.Ltime)
	var o options
	flag.DurationVar(&o.duration, "duration", 5*time.Second, "of each workload on each system")
	flag.IntVar(&o.trials, "trials", 5, "of each kind of failover")
	flag.IntVar(&o.port, "port", 26100, "the first of 14 ports on loopback")
	flag.Usage = func() {
		fmt.Fprintln(os.Stderr, "usage: go run . [FLAGS] QUORATE_BINARY, with key_value beside it")
		flag.PrintDefaults()
	}
	flag.Parse()
	if flag.NArg() != 1 || o.trials < 1 || o.duration <= 0 {
		flag.Usage()
		os.Exit(2)
	}
	o.binary, o.postgres = must(filepath.Abs(must(exec.LookPath(flag.Arg(0))))), must(postgresPrograms())
	o.service = must(exec.LookPath(filepath.Join(filepath.Dir(o.binary), "key_value")))
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	quorateVersion := must(version(o.binary))
	service := must(o.run(ctx, "service alone", measureService))
	var etcd results
	etcdNote, err := version("etcd")
	if err == nil {
		etcd = must(o.run(ctx, "etcd", measureEtcd))
	} else {
		etcdNote = fmt.Sprintf("etcd is skipped (%v)", err)
	}
	sidecars := must(o.run(ctx, "sidecars", func(l *lab, r results) { measureQuorate(l, r, false) }))
	inProcess := must(o.run(ctx, "in process", func(l *lab, r results) { measureQuorate(l, r, true) }))
	fmt.Printf("%s; %s; %d cores; -duration %v -trials %d\n", quorateVersion, etcdNote, runtime.NumCPU(), o.duration, o.trials)
	printTables(service, etcd, sidecars, inProcess)
}
