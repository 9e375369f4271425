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
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"time"

	"quorate.test/server/tests/rig"
)

type options struct {
	binary, former, service, postgres string
	host                              rig.Host
	duration, rtt                     time.Duration
	trials, port, active              int
	megabytes                         int64
	rows                              *regexp.Regexp
	keep, counts, callgrind           bool
	isLoad, isPaired                  bool
}

// must exits on an error, so it is only for times when no system runs.
func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func executable(name string) string { return must(filepath.Abs(must(exec.LookPath(name)))) }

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
	site := must(rig.NewSite(must(os.MkdirTemp("", "versus-etcd-"))))
	l := &lab{options: o, Site: site, ctx: ctx, fail: fail}
	r := results{}
	measure(l, r)
	l.Close()
	if err := context.Cause(ctx); err != nil {
		return nil, fmt.Errorf("%s: %w; the logs are in %s", name, err, l.Directory)
	}
	if o.keep {
		log.Print("  the logs are in ", l.Directory)
		return r, nil
	}
	return r, os.RemoveAll(l.Directory)
}

func main() {
	log.SetFlags(log.Ltime)
	var o options
	flag.DurationVar(&o.duration, "duration", 5*time.Second, "of each workload on each system")
	flag.IntVar(&o.trials, "trials", 5, "of each kind of failover, and of each workload with -paired")
	flag.IntVar(&o.port, "port", rig.FirstPort, "the first of 14 ports (42 with -paired), on a loopback address of this run")
	flag.StringVar(&o.former, "former", "", "another `binary` of quorate, whose sidecars get the column \"former\"")
	names := flag.String("systems", "", "a `list` out of "+strings.Join(systemNames(), ",")+" (default: all that can run)")
	rows := flag.String("rows", "", "measures only the rows whose names match this `regexp`")
	flag.BoolVar(&o.keep, "keep", false, "keeps the directories with logs and data")
	flag.BoolVar(&o.counts, "counts", false, "counts system calls, allocations and more per call instead; needs root")
	flag.BoolVar(&o.callgrind, "callgrind", false, "counts instructions of one caller's calls instead, with valgrind")
	flag.DurationVar(&o.rtt, "rtt", 0, "the round trip between hosts, up to 100ms; needs root")
	isRebuild := flag.Bool("rebuild", false, "measures catch-ups and a rebuild of replicated files instead")
	flag.Int64Var(&o.megabytes, "size", 10_000, "of the repository with -rebuild, in MB")
	flag.BoolVar(&o.isLoad, "load", false, "measures overload and recovery instead")
	flag.BoolVar(&o.isPaired, "paired", false, "runs the systems at once, loads them in turns, and prints only ratios")
	flag.IntVar(&o.active, "repositories", 10_000, "that are active when -load kills a node; at least 64")
	isTCP := flag.Bool("tcp", false, "compares Redis and Gitea with themselves alone instead, by default with -duration 1s -trials 3; needs root")
	flag.Usage = func() {
		fmt.Fprintln(os.Stderr, "usage: go run . [FLAGS] QUORATE_BINARY, with key_value beside it")
		flag.PrintDefaults()
	}
	flag.Parse()
	if *isTCP {
		// This mode has other defaults, which the flags override again.
		o.duration = time.Second
		o.trials = 3
		flag.Parse()
	}
	if flag.NArg() != 1 || o.trials < 1 || o.duration <= 0 || o.megabytes < 1 || o.active < manyCallers {
		flag.Usage()
		os.Exit(2)
	}
	o.counts = o.counts || o.callgrind
	if o.rtt < 0 || o.rtt > 100*time.Millisecond || o.rtt > 0 && (o.counts || *isRebuild) {
		log.Fatalf("-rtt %v: allowed are 0 to 100ms, and only 0 with -counts, -callgrind or -rebuild", o.rtt)
	}
	o.rows = must(regexp.Compile(*rows))
	allowed := rowNames()
	switch {
	case o.isLoad && (o.counts || *isRebuild):
		log.Fatal("-load excludes -counts, -callgrind and -rebuild")
	case o.isPaired && (o.counts || *isRebuild || o.isLoad || o.rtt > 0):
		log.Fatal("-paired excludes -counts, -callgrind, -rebuild, -load and -rtt")
	case *isTCP && (o.counts || *isRebuild || o.isLoad || o.isPaired || o.rtt > 0 || o.former != "" || *names != ""):
		log.Fatal("-tcp excludes -counts, -callgrind, -rebuild, -load, -paired, -rtt, -former and -systems")
	case *isTCP:
		allowed = tcpRows(tcpPrograms...)
	case o.isLoad:
		allowed = scenarioNames()
	case o.isPaired:
		allowed = workloadNames()
	case o.counts:
		allowed = o.countedRows()
	}
	if !o.wants(allowed...) {
		log.Fatalf("-rows: %q matches none of:\n%s", *rows, strings.Join(allowed, "\n"))
	}
	if *isTCP {
		if err := enterNetworkNamespace(); err != nil {
			log.Fatal("-tcp needs a network namespace: ", err)
		}
	}
	o.binary = executable(flag.Arg(0))
	if o.former != "" {
		o.former = executable(o.former)
	}
	o.postgres = must(rig.FindPostgres())
	host, release, err := rig.ReserveLoopback()
	o.host = must(host, err)
	defer release()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	quorateVersion := must(version(o.binary))
	if *isTCP {
		fmt.Printf("%s; %d cores; -duration %v -trials %d\n", quorateVersion, runtime.NumCPU(), o.duration, o.trials)
		o.measureTCP(ctx)
		return
	}
	if *isRebuild {
		fmt.Printf("%s; %s; %d cores; -size %d -duration %v\n", quorateVersion, must(version("etcd")), runtime.NumCPU(), o.megabytes, o.duration)
		must(o.run(ctx, "rebuild", measureRebuild))
		return
	}
	o.service = executable(filepath.Join(filepath.Dir(o.binary), "key_value"))
	var hosts *network
	var roundTrip time.Duration
	if o.rtt > 0 {
		hosts = must(startNetwork(o.host, o.rtt, fail))
		roundTrip = must(o.measureRoundTrip())
	}

	if o.isLoad {
		fmt.Printf("%s; %d cores; -duration %v\n", quorateVersion, runtime.NumCPU(), o.duration)
		o.measureOverload(ctx, must(o.selectSystems(*names)))
		return
	}
	if o.isPaired {
		fmt.Printf("%s; %d cores; -duration %v -trials %d\n", quorateVersion, runtime.NumCPU(), o.duration, o.trials)
		if err := o.measurePaired(ctx, must(o.selectSystems(*names))); err != nil {
			log.Fatal(err)
		}
		return
	}
	all := report{}
	versions := quorateVersion
	for _, s := range must(o.selectSystems(*names)) {
		all[s.name] = must(o.run(ctx, s.title, s.measure))
	}
	if all["former"] != nil {
		versions += "; former: " + must(version(o.former))
	}
	if etcdVersion, err := version("etcd"); err == nil {
		versions += "; " + etcdVersion
	}
	fmt.Printf("%s; %d cores; -duration %v -trials %d\n", versions, runtime.NumCPU(), o.duration, o.trials)
	if o.counts {
		all.printCounts(o)
		return
	}
	if hosts != nil {
		fmt.Printf("-rtt %v: %.2f ms measured while idle; in the run, packets were held for %.2f ms each way on average\n",
			o.rtt, milliseconds(roundTrip), milliseconds(hosts.meanDelay()))
		all.printRoundTrips(roundTrip)
	}
	all.printFigures()
	all.printCPU()
	all.printRatios()
}
