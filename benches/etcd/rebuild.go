package main

// What it costs to bring a replica of files up to date.

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"quorate.test/server/tests/rig"
)

const (
	megabyte         = 1_000_000
	megabytesPerFile = 1000
	// A transfer is given up below 5 MB/s.
	timePerMegabyte = 200 * time.Millisecond
)

func measureRebuild(l *lab, _ results) {
	q := startQuorate(l, withFiles)
	q.importRandomFiles()
	q.awaitTransfers()
	l.fill(q.router, q.repositories)

	printHeader("", "missed writes of 1 KiB", "time", "traffic", "peak RSS of the node", "of the others", "longest gap", "failed calls")
	replica := func() int { return (q.awaitTransfers() + 1) % len(nodes) }
	q.measureReturn("killed replica", replica(), keptDisk)
	q.measureReturn("killed primary", q.awaitTransfers(), keptDisk)
	q.measureReturn("rebuild", replica(), emptyDisk)
	q.command("verify")
}

func (q *quorate) command(words ...string) {
	_, err := q.CLI(q.ctx, q.binary, supervisors[:1], words...)
	q.ok(err)
}

func (q *quorate) importRandomFiles() {
	directory := q.Path("import")
	q.ok(os.Mkdir(directory, 0o700))
	defer os.RemoveAll(directory)
	for left := q.megabytes; left > 0; left -= megabytesPerFile {
		file, err := os.CreateTemp(directory, "random-")
		if !q.ok(err) {
			return
		}
		_, err = io.CopyN(file, rand.Reader, min(left, megabytesPerFile)*megabyte)
		q.ok(errors.Join(err, file.Sync(), file.Close()))
	}
	q.command("repo", "add", repositoryPath(0), "--from-directory", directory, "--reason", "benchmark", "--yes")
}

func (q *quorate) awaitTransfers() (primary int) {
	q.waitUpTo(waitTimeout+time.Duration(q.megabytes)*timePerMegabyte, "all replicas are in sync", func() (ok bool) {
		primary, ok = q.inSync(supervisors[0], 0)
		return ok
	})
	return primary
}

type disk int

const (
	keptDisk disk = iota
	emptyDisk
)

// measureReturn kills a node under writes, starts it again, and prints a row.
func (q *quorate) measureReturn(row string, member int, d disk) {
	var failed failures
	var writesAtKill int64
	q.gap(q.router, &failed, func() {
		q.stop(nodes[member])
		writesAtKill = q.router.writes.Load()
		q.sleep(q.duration)
	})
	missed := q.router.writes.Load() - writesAtKill

	others := q.pids(nodes...)
	for _, pid := range others {
		const resetPeakRSS = "5"
		q.ok(os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", pid), []byte(resetPeakRSS), 0))
	}
	var took time.Duration
	var traffic int
	catchUp := func() {
		start := time.Now()
		before := q.loopbackTraffic()[bytesColumn]
		q.startMember(member)
		q.awaitTransfers()
		took = time.Since(start)
		traffic = q.loopbackTraffic()[bytesColumn] - before
	}
	gap := absent
	if d == emptyDisk {
		q.ok(os.RemoveAll(q.Path(nodes[member])))
		gap = fmt.Sprintf("%.0f ms", milliseconds(q.gap(q.router, &failed, catchUp)))
	} else {
		catchUp()
	}
	if q.ok(nil) {
		printRow(row, fmt.Sprint(missed), fmt.Sprintf("%.1f s", took.Seconds()), inMegabytes(traffic),
			peakRSS(q.pids(nodes[member])), peakRSS(others), gap, fmt.Sprint(failed.Load()))
	}
}

func inMegabytes(bytes int) string { return fmt.Sprintf("%.1f MB", float64(bytes)/megabyte) }

func peakRSS(pids []int) string {
	var peaks []string
	for _, pid := range pids {
		peaks = append(peaks, inMegabytes(1024*rig.StatusField(pid, "VmHWM")))
	}
	return strings.Join(peaks, ", ")
}

const bytesColumn, packetsColumn = 0, 1

func (l *lab) loopbackTraffic() (received [2]int) {
	table, unread := os.ReadFile("/proc/net/dev")
	_, counters, _ := strings.Cut(string(table), " lo:")
	_, err := fmt.Sscan(counters, &received[bytesColumn], &received[packetsColumn])
	l.ok(errors.Join(unread, err))
	return received
}
