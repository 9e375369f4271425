package main

import (
	"testing"
	"time"
)

// call takes from `at` to `at`+2, and has found that journal.
func call(at time.Duration, method, outcome string, values []int, found ...int) *op {
	return &op{Method: method, Outcome: outcome, Values: values, Call: at, Return: at + 2, Found: state{}.with(found...)}
}

func TestTheCheckerFindsEachAnomalyAndNoOther(t *testing.T) {
	one, two, both := []int{1}, []int{2}, []int{1, 2}
	first := call(0, appendTo, ok, one)
	swapped := func(outcome string, old int) *op {
		o := call(10, swap, outcome, two, 1)
		o.Old = old
		return o
	}
	quietly := func(at time.Duration, values []int) *op {
		o := call(at, appendTo, ok, values)
		o.Repository = quiet
		return o
	}
	for name, c := range map[string]struct {
		ops     []*op
		journal []int
		want    string
	}{
		"a read beside a write":      {[]*op{first, call(1, get, ok, nil), call(1, list, ok, nil, 1)}, one, ""},
		"an unknown write, late":     {[]*op{call(0, appendTo, unknown, one), call(10, get, ok, nil), call(20, get, ok, nil, 1)}, one, ""},
		"an unknown write, never":    {[]*op{call(0, appendTo, unknown, one), call(10, get, ok, nil)}, nil, ""},
		"a swap":                     {[]*op{first, swapped(ok, 0)}, both, ""},
		"a mismatch":                 {[]*op{first, swapped(rejected, 7)}, one, ""},
		"empty responses":            {[]*op{quietly(0, one), quietly(10, two)}, both, ""},
		"empty ones out of order":    {[]*op{quietly(0, one), quietly(10, two)}, []int{2, 1}, "not linearizable"},
		"a lost write":               {[]*op{first}, nil, "lost"},
		"a repeated write":           {[]*op{first}, []int{1, 1}, "applied twice"},
		"a foreign value":            {[]*op{first}, both, "never written"},
		"NO_NODE with an effect":     {[]*op{call(0, appendTo, refused, one)}, one, "refused but applied"},
		"an error with an effect":    {[]*op{first, swapped(rejected, 7)}, both, "rejected but applied"},
		"a cancelled upload":         {[]*op{call(0, upload, abandoned, both)}, both, "abandoned but applied"},
		"half an upload":             {[]*op{call(0, upload, unknown, both)}, one, "applied in part"},
		"a stale read":               {[]*op{first, call(10, get, ok, nil)}, one, "not linearizable"},
		"a stale error":              {[]*op{first, {Method: swap, Outcome: rejected, Values: two, Old: 7, Call: 10, Return: 12}}, one, "not linearizable"},
		"a false error":              {[]*op{first, swapped(rejected, 0)}, one, "not linearizable"},
		"a false swap":               {[]*op{first, swapped(ok, 7)}, both, "not linearizable"},
		"a read that is rolled back": {[]*op{call(0, appendTo, unknown, one), call(10, get, ok, nil, 1)}, nil, "not linearizable"},
		"reads that go backwards":    {[]*op{call(0, appendTo, unknown, one), call(10, get, ok, nil, 1), call(20, get, ok, nil)}, one, "not linearizable"},
		"writes out of order":        {[]*op{call(0, appendTo, ok, one, 2), call(10, appendTo, ok, two)}, []int{2, 1}, "not linearizable"},
	} {
		got := ""
		found := check(c.ops, c.journal)
		for _, v := range found {
			got += v.kind
		}
		if got != c.want {
			t.Errorf("%s: got %v, want %q", name, found, c.want)
		}
	}
}

func TestTheAuditFindsAnEntryThatRanOnDifferentData(t *testing.T) {
	run := func(node, seed string, found ...int) event {
		return event{Kind: executed, Node: node, Value: 2, Seed: seed, Found: state{}.with(found...)}
	}
	for name, c := range map[string]struct {
		second event
		want   int
	}{
		"a replica":                    {run("g2", "7", 1), 0},
		"a retry at another primary":   {run("g2", "8", 1, 3), 0},
		"a replica that lacks a write": {run("g2", "7"), 1},
		"a second execution":           {run("g1", "7", 1, 2), 1},
	} {
		if found := checkExecutions([]event{run("g1", "7", 1), c.second}); len(found) != c.want {
			t.Errorf("%s: got %v, want %d", name, found, c.want)
		}
	}
}
