package main

// The drills that change a node's disk or data.

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"
)

func (f *faults) adoptExistingData() {
	check(os.WriteFile(f.file(nodes[0], mainTenant), nil, 0o600))
	f.query(nodes[0], mainTenant, fmt.Sprintf(`CREATE TABLE notes (id TEXT PRIMARY KEY, created_ms INTEGER, body BLOB);
		INSERT INTO notes SELECT 'old-' || value, %d, randomblob(%d) FROM generate_series(1, %d)`,
		time.Now().UnixMilli(), largeNoteBytes, f.megabytes*notesPerMegabyte))
	f.operate("repo", "add", mainTenant, "--replica", nodes[0])
	go f.keepWriting()
	say("copied to two nodes in %.1f s", f.awaitSync())
}

func (f *faults) emptyDisk() {
	node := f.replica()
	f.stopNode(node)
	check(os.RemoveAll(f.disk(node)))
	time.Sleep(time.Second)
	f.startNode(node)
	say("in sync after %.1f s", f.awaitSync())
}

// watch describes the first ten seconds of a fault that has just begun.
func (f *faults) watch(node string, statusBefore []string) {
	const slow = 150 * time.Millisecond
	start := time.Now()
	time.Sleep(10 * time.Second)
	if late := slices.DeleteFunc(f.callsSince(start), func(c call) bool { return c.took <= slow }); len(late) > 0 {
		say("%d writes took over %v, the last until %.1f s", len(late), slow, late[len(late)-1].end.Sub(start).Seconds())
	} else {
		say("no write took over %v", slow)
	}
	say("after the first second: %v", f.latency(start.Add(time.Second)))
	f.quoteStatus(node, statusBefore)
}

func (f *faults) slowDisk() {
	node := f.replica()
	before := f.status(node)
	command := []string{"strace", "-fqq", "-o", os.DevNull, "--trace=fsync,fdatasync", "--inject=fsync,fdatasync:delay_exit=300ms"}
	for _, pid := range f.pids(node) {
		command = append(command, fmt.Sprint("--attach=", pid))
	}
	f.spawn("strace", command)
	f.watch(node, before)
	if !f.Process("strace").IsRunning() {
		fail("strace could not slow the disk down")
	}
	check(f.Process("strace").Stop(syscall.SIGTERM, time.Minute))
	say("in sync %.1f s after the disk has recovered", f.awaitSync())
}

// fillDisk moves a replica to a tmpfs for a while, and shrinks that.
func (f *faults) fillDisk() {
	node := f.replica()
	f.moveDisk(node, "mount", "-t", "tmpfs", "tmpfs")
	f.awaitSync()
	before := f.status(node)

	var room syscall.Statfs_t
	resize := func(blocks uint64) {
		execute("mount", "-o", fmt.Sprint("remount,size=", blocks*uint64(room.Bsize)), f.disk(node))
	}
	f.betweenWrites(func() {
		const spareBytes = 64 << 10
		check(syscall.Statfs(f.disk(node), &room))
		resize(room.Blocks - room.Bfree + uint64(spareBytes/room.Bsize))
	})
	f.watch(node, before)
	// The sidecar deletes old log entries on a full disk. If they were large, `status` has no shortage to report.
	var left syscall.Statfs_t
	check(syscall.Statfs(f.disk(node), &left))
	say("%d MiB are free now", left.Bavail*uint64(left.Bsize)>>20)

	resize(room.Blocks)
	f.moveDisk(node, "umount")
	say("in sync %.1f s after a restart with room", f.awaitSync())
}

// moveDisk restarts a node with its files, after a command has mounted or unmounted its disk.
func (f *faults) moveDisk(node string, command ...string) {
	move := func(from, to string) { execute(append([]string{"mv", "-t", to}, must(filepath.Glob(from+"/*"))...)...) }
	aside := must(os.MkdirTemp(f.Directory, "aside"))
	f.stopNode(node)
	move(f.disk(node), aside)
	execute(append(command, f.disk(node))...)
	move(aside, f.disk(node))
	f.startNode(node)
}

func (f *faults) deleteRows() {
	node := f.replica()
	before := f.status(node)
	start := time.Now()
	f.query(node, mainTenant, "DELETE FROM notes WHERE rowid <= 10")
	said, err := f.quorate("verify", mainTenant)
	if err != nil {
		said = err.Error()
	}
	say("`verify` ends after %.1f s: %s", since(start), oneLine(said))
	say("repaired %.1f s later", f.awaitRepair(node))
	f.quoteStatus(node, before)
}

// useOwnClock has one node store another time than the others.
func (f *faults) useOwnClock(node string) {
	before := f.status(node)
	f.writeFile(node+"/clock", "")
	f.write("clock")
	check(os.Remove(f.Path(node, "clock")))

	start := time.Now()
	for _, replica := range nodes {
		f.awaitRepair(replica)
	}
	say("on %s: all equal after %.1f s", node, since(start))
	f.quoteStatus(node, before)
}
