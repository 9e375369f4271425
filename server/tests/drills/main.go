// Drills breaks a cluster of examples/notes while clients write, and prints what the clients saw. `run` starts it; see README.md.
package main

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"quorate.test/server/tests/rig"
)

const usage = "usage: run PROGRAM faults|growth|patroni [FLAG...]; -help after the name lists the flags"

// A setup is what `run` has prepared.
type setup struct {
	program   string // quorate
	source    string // the root of the checkout
	directory string // temporary
}

// A failure is the panic that ends a drill.
type failure struct{ error }

func fail(format string, values ...any) { panic(failure{fmt.Errorf(format, values...)}) }

func check(err error) {
	if err != nil {
		panic(failure{err})
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// attempt returns the failure of a drill.
func attempt(drill func()) (err error) {
	defer func() {
		switch reason := recover().(type) {
		case nil:
		case failure:
			err = reason
		default:
			panic(reason)
		}
	}()
	drill()
	return nil
}

// wait returns the seconds until a condition holds.
func wait(what string, condition func() bool) float64 {
	return waitUpTo(3*time.Minute, what, condition)
}

func waitUpTo(timeout time.Duration, what string, condition func() bool) float64 {
	start := time.Now()
	for !condition() {
		if time.Since(start) > timeout {
			fail("waited %v until %s", timeout, what)
		}
		time.Sleep(100 * time.Millisecond)
	}
	return since(start)
}

func since(start time.Time) float64 { return time.Since(start).Seconds() }

// say prints a figure of the current drill.
func say(format string, values ...any) { fmt.Printf("  "+format+"\n", values...) }

func except(all []string, some ...string) []string {
	return slices.DeleteFunc(slices.Clone(all), func(one string) bool { return slices.Contains(some, one) })
}

// output runs a command, and returns its lines.
func output(cmd *exec.Cmd) ([]string, error) {
	var problems strings.Builder
	cmd.Stderr = &problems
	text, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s: %w: %s", cmd, err, &problems)
	}
	return strings.FieldsFunc(string(text), func(r rune) bool { return r == '\n' }), nil
}

func execute(words ...string) []string { return must(output(rig.Command(words...))) }

func require(programs ...string) {
	for _, program := range programs {
		if _, err := exec.LookPath(program); err != nil {
			rig.CannotRun(err)
		}
	}
}

func refuse(format string, values ...any) {
	fmt.Fprintf(os.Stderr, format+"\n", values...)
	os.Exit(2)
}

// parse reads arguments that must all be flags.
func parse(arguments []string) {
	check(flag.CommandLine.Parse(arguments))
	if flag.NArg() > 0 {
		refuse("%q is no flag\n%s", flag.Arg(0), usage)
	}
}

func main() {
	suites := map[string]func(setup, []string){"faults": playFaults, "growth": playGrowth, "patroni": playPatroni}
	if len(os.Args) < 5 || suites[os.Args[4]] == nil {
		refuse(usage)
	}
	given := setup{source: os.Args[1], directory: os.Args[2], program: os.Args[3]}
	if err := attempt(func() { suites[os.Args[4]](given, os.Args[5:]) }); err != nil {
		fmt.Println("FAILED:", err)
		os.Exit(1)
	}
	fmt.Println("No call failed, and no acknowledged write was lost or duplicated.")
}
