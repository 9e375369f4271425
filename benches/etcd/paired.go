package main

// With -paired all clusters run at once, and get the load in turns. A change of the machine's speed then affects them alike.

import (
	"context"
	"fmt"
	"slices"
)

const portsPerSystem = 14

// withStages starts a cluster of each system, and stops them after play.
func (o options) withStages(ctx context.Context, selected []system, play func([]stage)) error {
	if len(selected) == 0 {
		play(nil)
		return nil
	}
	next := o
	next.port += portsPerSystem
	_, err := o.run(ctx, selected[0].title, func(l *lab, _ results) {
		first := startStage(l, selected[0].name)
		l.ok(next.withStages(l.ctx, selected[1:], func(rest []stage) { play(append([]stage{first}, rest...)) }))
	})
	return err
}

// measurePaired prints the figures of the last system as ratios to each of the others.
func (o options) measurePaired(ctx context.Context, selected []system) error {
	last := len(selected) - 1
	if last < 1 {
		return fmt.Errorf("-paired needs at least two of the systems %v", rivals)
	}
	header := []string{selected[last].title + ", as a ratio to"}
	for _, s := range selected[:last] {
		header = append(header, s.title)
	}

	var rows [][]string
	err := o.withStages(ctx, selected, func(stages []stage) {
		for _, w := range o.workloads() {
			figures := o.takeTurns(stages, w)
			row := []string{w.name}
			for _, base := range figures[:last] {
				row = append(row, quartiles(figures[last], base))
			}
			rows = append(rows, row)
		}
	})
	if err == nil {
		printTable(header, rows)
	}
	return err
}

// takeTurns returns each stage's figure of each trial: the latency of one caller, or the rate of many.
func (o options) takeTurns(stages []stage, w workload) [][]float64 {
	figures := make([][]float64, len(stages))
	for trial := range o.trials {
		for turn := range stages {
			i := (trial + turn) % len(stages)
			got := stages[i].measureTimes(stages[i].client, w, nil)
			if got.failed > 0 {
				stages[i].fail(fmt.Errorf("%s: %d calls have failed, so the figures cannot be compared", w.name, got.failed))
			}
			if w.callers == 1 {
				figures[i] = append(figures[i], got.value)
			} else {
				figures[i] = append(figures[i], got.rate)
			}
		}
	}
	return figures
}

// quartiles sums up the ratios of pairs: their median, and the range of their middle half.
func quartiles(values, bases []float64) string {
	ratios := make([]float64, len(values))
	for i := range values {
		ratios[i] = values[i] / bases[i]
	}
	slices.Sort(ratios)
	n := len(ratios)
	return fmt.Sprintf("%.2f (%.2f to %.2f)", ratios[n/2], ratios[n/4], ratios[3*n/4])
}
