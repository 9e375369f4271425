package main

import (
	"fmt"
	"slices"
	"strings"
)

const absent = "-"

func printRow(cells ...string) { fmt.Println("|", strings.Join(cells, " | "), "|") }

func printHeader(cells ...string) {
	fmt.Println()
	printRow(cells...)
	fmt.Println("|---|" + strings.Repeat("--:|", len(cells)-1))
}

// printTable leaves out the rows and columns that have no figure. The first cell of a row is its name.
func printTable(header []string, rows [][]string) {
	isFigure := func(cell string) bool { return cell != absent }
	rows = slices.DeleteFunc(rows, func(row []string) bool { return !slices.ContainsFunc(row[1:], isFigure) })
	if len(rows) == 0 {
		return
	}
	used := func(cells []string) (kept []string) {
		for column, cell := range cells {
			if slices.ContainsFunc(rows, func(row []string) bool { return isFigure(row[column]) }) {
				kept = append(kept, cell)
			}
		}
		return kept
	}
	printHeader(used(header)...)
	for _, row := range rows {
		printRow(used(row)...)
	}
}

func ratio(value, base float64) string {
	if value == 0 || base == 0 {
		return absent
	}
	return fmt.Sprintf("%.3g", value/base)
}

// A report has the results of the systems that ran, by their names.
type report map[string]results

// figure returns the throughput of a row with many callers, and otherwise a time.
func (all report) figure(system, row string) (value float64, format string) {
	r := all[system][row]
	switch i := slices.IndexFunc(workloads, func(w workload) bool { return w.name == row }); {
	case i < 0:
		return r.value, "%.0f ms"
	case workloads[i].callers == 1:
		return r.value, "%.2f ms"
	default:
		return r.rate, "%.0f /s"
	}
}

func (all report) ratio(row, system, base string) string {
	value, _ := all.figure(system, row)
	baseValue, _ := all.figure(base, row)
	return ratio(value, baseValue)
}

func (all report) printFigures() {
	ratios := []struct{ system, base string }{
		{"sidecars", "former"}, {"sidecars", "service"}, {"in-process", "service"},
		{"sidecars", "etcd"}, {"in-process", "etcd"}, {"files", "sidecars"}, {"files", "etcd"},
	}
	header := []string{""}
	for _, s := range systems {
		header = append(header, s.title)
	}
	for _, r := range ratios {
		header = append(header, r.system+" / "+r.base)
	}
	var rows [][]string
	for _, row := range rowNames() {
		cells := []string{row}
		var failed []string
		for _, s := range systems {
			cell := absent
			if r, ok := all[s.name][row]; ok {
				value, format := all.figure(s.name, row)
				cell = fmt.Sprintf(format, value)
				if r.err != nil {
					cell = r.err.Error()
				}
				failed = append(failed, fmt.Sprint(r.failed))
			}
			cells = append(cells, cell)
		}
		for _, r := range ratios {
			cells = append(cells, all.ratio(row, r.system, r.base))
		}
		if failed != nil {
			rows = append(rows, append(cells, strings.Join(failed, " / ")))
		}
	}
	printTable(append(header, "failed calls"), rows)
}

// processGroups are the processes whose costs are listed.
var processGroups = []struct{ title, system, group string }{
	{"service alone", "service", "service"},
	{"3 etcd members", "etcd", "etcd"},
	{"former: router", "former", "router"},
	{"former: 3 sidecars", "former", "sidecars"},
	{"former: 3 services", "former", "services"},
	{"router", "sidecars", "router"},
	{"3 sidecars", "sidecars", "sidecars"},
	{"3 services", "sidecars", "services"},
	{"3 services with the engine", "in-process", "services"},
	{"files: router", "files", "router"},
	{"files: 3 sidecars", "files", "sidecars"},
	{"files: etcd", "files", "services"},
}

func (all report) printCPU() {
	header := []string{"CPU per call"}
	for _, g := range processGroups {
		header = append(header, g.title)
	}
	var rows [][]string
	for _, w := range workloads {
		cells := []string{strings.TrimSuffix(w.name, ", p50")}
		for _, g := range processGroups {
			cell := absent
			if cpu, ok := all[g.system][w.name].cpu[g.group]; ok {
				cell = fmt.Sprint(cpu.Microseconds(), " µs")
			}
			cells = append(cells, cell)
		}
		rows = append(rows, cells)
	}
	printTable(header, rows)
}

// printRatios sums up how sidecars compare with etcd.
func (all report) printRatios() {
	cpu := func(system string) string {
		return ratio(all[system][manyWritesRow].cpu["sidecars"].Seconds(), all["etcd"][manyWritesRow].cpu["etcd"].Seconds())
	}
	gap := func(system string) string {
		if inverse := all.ratio(killRow+", p50", "etcd", system); inverse != absent {
			return "1/" + inverse
		}
		return absent
	}
	rows := [][]string{{"CPU of 3 sidecars per write, 64 repositories", cpu("former"), cpu("sidecars")}}
	for _, row := range []string{manyWritesRow, writeRow, manyReadsRow} {
		rows = append(rows, []string{row, all.ratio(row, "former", "etcd"), all.ratio(row, "sidecars", "etcd")})
	}
	rows = append(rows, []string{killRow + ", p50", gap("former"), gap("sidecars")})
	printTable([]string{"ratio to etcd", "former", "sidecars"}, rows)
}
