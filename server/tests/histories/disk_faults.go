package main

// The nodes' disks, and their faults. A disk is ext4 on a loop device, so the kernel decides what a power cut loses.

import (
	"bytes"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	// EXT4_IOC_SHUTDOWN with EXT4_GOING_FLAGS_NOLOGFLUSH: nothing more reaches the device.
	ext4Shutdown, withoutFlush = 0x8004587d, 2
	loopMajor                  = 7
)

func (c *cluster) disk(host string) disk    { return disk(c.Path(host)) }
func (c *cluster) image(node string) string { return c.Path("images", node) }

func (c *cluster) canMountImages() bool {
	const script = `mkdir "$0"; mkfs.ext4 -q "$0.image" 8M; mount -o loop "$0.image" "$0"; umount "$0"`
	return exec.Command("sh", "-ec", script, c.Path("probe")).Run() == nil
}

// mountMemory makes a directory whose fsyncs do not wait for the machine's disk.
func mountMemory(directory string) {
	must(os.Mkdir(directory, 0o700))
	must(unix.Mount("memory", directory, "tmpfs", 0, "mode=700"))
}

func (c *cluster) prepareDisks() {
	// Each sidecar has a mount namespace for its boot id. An unmount must reach all of them.
	must(unix.Mount(c.Directory, c.Directory, "", unix.MS_BIND, ""))
	must(unix.Mount("", c.Directory, "", unix.MS_SHARED, ""))
	mountMemory(c.Path("images"))
	mountMemory(c.Path(clone))
	for _, node := range nodes {
		c.newBootID(node)
		if !c.hasVolumes {
			mountMemory(c.Path(node))
			continue
		}
		must(os.Mkdir(c.Path(node), 0o700))
		mustRun(exec.Command("mkfs.ext4", "-q", c.image(node), "2G"), "")
		c.mount(node)
	}
}

func (c *cluster) mount(node string) {
	mustRun(exec.Command("mount", "-o", "loop,discard", c.image(node), c.Path(node)), "")
}

func (c *cluster) newBootID(host string) {
	id, err := os.ReadFile("/proc/sys/kernel/random/uuid")
	must(err)
	must(os.WriteFile(c.Path(host+".boot"), id, 0o644))
}

// detach makes a node's file system lose all that was not synced, and fail from now on.
func (c *cluster) detach(node string) {
	root, err := os.Open(c.Path(node))
	must(err)
	defer root.Close()
	var own, parent unix.Stat_t
	must(unix.Fstat(int(root.Fd()), &own))
	must(unix.Stat(c.Directory, &parent))
	if own.Dev == parent.Dev || unix.Major(own.Dev) != loopMajor {
		must(fmt.Errorf("%s is not on a loop device of its own", root.Name()))
	}
	must(unix.IoctlSetPointerInt(int(root.Fd()), ext4Shutdown, withoutFlush))
}

func (c *cluster) remount(node string) {
	mustAwait(node+" is unmounted", func() bool { return unix.Unmount(c.Path(node), 0) == nil })
	// Otherwise mount would reuse the device, with the file system that is shut down.
	mustAwait(node+" has no loop device", func() bool {
		devices, err := exec.Command("losetup", "--associated", c.image(node)).Output()
		return err == nil && len(devices) == 0
	})
	c.mount(node)
}

func (c *cluster) cutPower(node string) {
	c.stop(node, syscall.SIGKILL)
	c.detach(node)
	c.remount(node)
	c.newBootID(node)
}

func (n *nemesis) cutPowerOfOne(w cast) (any, func()) {
	n.cutPower(w.node)
	return w.node, func() { n.start(w.node) }
}

// cutPowerOfAll keeps one node away until the other two take writes.
func (n *nemesis) cutPowerOfAll(w cast) (any, func()) {
	each(nodes, n.cutPower)
	return w.node + " stays away", func() {
		var records map[string]record
		mustAwait("all nodes count as down", func() bool {
			records = n.records()
			return len(records) > 0 && len(records[w.repository].Healthy) == 0
		})
		majority := except(nodes, w.node)
		each(majority, n.start)
		for _, path := range repositories {
			// Only a majority that was in sync is guaranteed to serve.
			if outdated := except(majority, records[path].UpToDate...); len(outdated) == 0 {
				n.awaitWrites(path)
			}
		}
		n.start(w.node)
	}
}

// loseVolume takes the file system away from running processes. It returns without a reboot.
func (n *nemesis) loseVolume(w cast) (any, func()) {
	n.Process(w.node).MayExit.Store(true)
	n.detach(w.node)
	return w.node, func() {
		n.stop(w.node, syscall.SIGKILL)
		n.remount(w.node)
		n.start(w.node)
	}
}

// damaging changes the disk of a node that was stopped or killed.
func damaging(name string, damage func(disk, *rand.Rand) (what string)) fault {
	return fault{name, theNode, func(n *nemesis, w cast) (any, func()) {
		n.stop(w.node, shuffled(w.random, []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL})[0])
		return w.node + ": " + damage(n.disk(w.node), w.random), func() { n.start(w.node) }
	}}
}

func emptyDisk(d disk, _ *rand.Rand) string {
	entries, err := os.ReadDir(string(d))
	must(err)
	for _, entry := range entries {
		must(os.RemoveAll(filepath.Join(string(d), entry.Name())))
	}
	syncDisk(d)
	return "all files"
}

// syncDisk keeps a later power cut from undoing a part of the damage.
func syncDisk(d disk) { mustRun(exec.Command("sync", "--file-system", string(d)), "") }

// A logFile is a file of the sidecar's log, without the zeros that are allocated ahead.
type logFile struct {
	name    string
	content []byte
}

// chooseLogFile returns the largest file half of the time, because that has the entries.
func chooseLogFile(d disk, random *rand.Rand) logFile {
	var files []logFile
	must(filepath.WalkDir(filepath.Join(string(d), "quorate", "log"), func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		content, err := os.ReadFile(name)
		if content = bytes.TrimRight(content, "\x00"); len(content) > 0 {
			files = append(files, logFile{name, content})
		}
		return err
	}))
	if random.IntN(2) == 0 {
		return shuffled(random, files)[0]
	}
	return slices.MaxFunc(files, func(a, b logFile) int { return len(a.content) - len(b.content) })
}

func flipBit(d disk, random *rand.Rand) string {
	chosen := chooseLogFile(d, random)
	offset := random.IntN(len(chosen.content))
	file, err := os.OpenFile(chosen.name, os.O_WRONLY, 0)
	must(err)
	defer file.Close()
	_, err = file.WriteAt([]byte{chosen.content[offset] ^ 1<<random.IntN(8)}, int64(offset))
	must(err)
	return fmt.Sprintf("%s at %d of %d", chosen.name, offset, len(chosen.content))
}

func truncateLog(d disk, random *rand.Rand) string {
	chosen := chooseLogFile(d, random)
	length := random.IntN(len(chosen.content))
	must(os.Truncate(chosen.name, int64(length)))
	return fmt.Sprintf("%s at %d of %d", chosen.name, length, len(chosen.content))
}
