package main

import (
	"testing"
	"time"
)

func TestReportsAreComparedWithCalls(t *testing.T) {
	write := func(call, end time.Duration, outcome string) *op {
		return &op{Values: []int{1}, Call: call * time.Second, Return: end * time.Second, Routers: []string{"s2"}, Outcome: outcome}
	}
	green := report{supervisor: "s1", asked: 20 * time.Second, done: 20 * time.Second, Source: "memory"}
	red := green
	green.Data.Headline = "2 repositories can be written."
	red.Data.Problems = []struct{ Text string }{{"Calls to a are stalled for 3s"}}
	frozen := report{supervisor: "s2", asked: 14 * time.Second, done: 24 * time.Second}

	for name, test := range map[string]struct {
		write      *op
		reports    []report
		violations int
	}{
		"a stall is missed":          {write(14, 24, refused), []report{green}, 1},
		"a stall is reported":        {write(14, 24, refused), []report{red}, 0},
		"a stall has just begun":     {write(16, 26, refused), []report{green}, 0},
		"its router is frozen":       {write(14, 24, refused), []report{green, frozen}, 0},
		"an alarm outlasts its time": {write(15, 15, ok), []report{red}, 1},
	} {
		if found, _ := checkReports("a", []*op{test.write}, test.reports); len(found) != test.violations {
			t.Errorf("%s: %v", name, found)
		}
	}
}
