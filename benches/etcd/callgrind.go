package main

// Instructions on machines without hardware counters.

import (
	"context"
	"fmt"
	"os/exec"
	"regexp"
	"strconv"
)

var threadCost = regexp.MustCompile(`(?m)^events-\d+: *(\d+)`)

func (l *lab) vgdbPrefix() string { return "--vgdb-prefix=" + l.Path("vgdb") }

// counted returns the command that starts quorate in a process whose instructions are counted.
func (l *lab) counted() []string {
	if !l.callgrind {
		return []string{l.binary}
	}
	return []string{"valgrind", "--tool=callgrind", "--fair-sched=yes", l.vgdbPrefix(), l.binary}
}

func callgrindInstructions(p *pass, pids []int) (reading, error) {
	return sumOver(pids, func(pid int) (float64, error) {
		ctx, cancel := context.WithTimeout(p.ctx, waitTimeout)
		defer cancel()
		status, err := exec.CommandContext(ctx, "vgdb", p.vgdbPrefix(), fmt.Sprint("--pid=", pid), "status", "internal").Output()
		if err != nil {
			return 0, fmt.Errorf("vgdb: %w", err)
		}
		costs := threadCost.FindAllStringSubmatch(string(status), -1)
		if costs == nil {
			return 0, fmt.Errorf("callgrind's status has no line `%s`", threadCost)
		}
		return sumOver(costs, func(cost []string) (float64, error) { return strconv.ParseFloat(cost[1], 64) })()
	}), nil
}
