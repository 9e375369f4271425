package main

// Runs the suite's cases against one address.

import (
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"

	"quorate.test/server/tests/rig"
)

// All cases write to one repository, whose writes run one at a time.
const (
	// timedCases run alone, because they check the time that is left when a call reaches its node.
	timedCases = "Deadline Propagation/**"
	// slowCases run last, because their writes go on after their clients have given up.
	slowCases = "Timeouts/**"
)

// somePassed matches the summary of a run that has not skipped everything.
var somePassed = regexp.MustCompile(`(?m)^[1-9]\d* passed`)

// patterns returns the lines of a file that names cases.
func patterns(file string) []string {
	text, err := os.ReadFile(file)
	must(err)
	return strings.Split(string(text), "\n")
}

// suite returns whether the selected cases pass.
func suite(report io.Writer, address string, flags ...string) bool {
	command := []string{"timeout", "120", tool("connectconformance"), "--mode", "server", "--conf", "features.yaml"}
	output, err := rig.Command(slices.Concat(command, flags, []string{"--", tool("announce"), address})...).CombinedOutput()
	fmt.Fprint(report, string(output))
	return err == nil && somePassed.Match(output)
}

// areAllFailuresRefusals accepts the early refusal of writes that queue behind each other, and cannot meet their deadlines.
func areAllFailuresRefusals(report string) bool {
	failures := strings.Split(report, "FAILED: ")[1:]
	isOther := func(failure string) bool { return !strings.Contains(failure, "this attempt was not executed") }
	return somePassed.MatchString(report) && len(failures) > 0 && !slices.ContainsFunc(failures, isOther)
}

// check returns whether all cases pass that are not skipped.
func (c cluster) check(address string, skipped []string, flags ...string) bool {
	// A file of patterns replaces those on the command line.
	file := c.Path("skipped.txt")
	apart := []string{timedCases, slowCases}
	must(os.WriteFile(file, []byte(strings.Join(slices.Concat(skipped, apart), "\n")), 0o600))
	fmt.Println("==", c.name)
	passes := suite(os.Stdout, address, append(flags, "--parallel", "8", "--skip", "@"+file)...)

	if !slices.Contains(skipped, timedCases) {
		fmt.Printf("== %s: %s\n", c.name, timedCases)
		passes = suite(os.Stdout, address, "--parallel", "1", "--run", timedCases) && passes
	}
	fmt.Printf("== %s: %s\n", c.name, slowCases)
	var report strings.Builder
	areTimedOut := suite(io.MultiWriter(os.Stdout, &report), address, "--parallel", "8", "--run", slowCases)
	passes = passes && (areTimedOut || c.isReplicated() && areAllFailuresRefusals(report.String()))
	if !passes {
		rig.ShowLogs(os.Stdout, c.Logs())
	}
	return passes
}
