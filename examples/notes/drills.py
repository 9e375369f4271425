#!/usr/bin/env python3
"""Break a cluster of the notes service while a client writes, and measure what the client sees.

Fails for lost or duplicated writes, failed calls and missing repairs, never for timing.
"""

import itertools
import os
import re
import shutil
import signal
import sqlite3
import statistics
import subprocess
import threading
import time
from collections import Counter, namedtuple
from contextlib import closing
from pathlib import Path

import grpc

from cluster import NODES, TENANT, Failure, parser, prepared, wait

RATE = 20
NOTE = 20_000  # The bytes of a note that only takes up room.
Call = namedtuple("Call", "start end")


def ms(seconds):
    return f"{seconds * 1000:.0f} ms"


class Client:
    """Writes numbered notes, one at a time and through each router in turn. It never retries."""

    def __init__(self, cluster):
        import notes_pb2
        import notes_pb2_grpc

        self.pb = notes_pb2
        self.stubs = [notes_pb2_grpc.NotesStub(grpc.insecure_channel(router)) for router in cluster.routers]
        self.options = {"metadata": [("x-tenant", TENANT), ("authorization", cluster.authorization)], "timeout": 120}
        self.numbers, self.acknowledged, self.calls, self.errors = itertools.count(), set(), [], []
        self.turn, self.ended = threading.Lock(), threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)

    def write(self, kind="note"):
        number, start = next(self.numbers), time.monotonic()
        body = f"{kind} {number}".encode()
        try:
            note = self.stubs[number % len(self.stubs)].Insert(self.pb.Note(body=body), **self.options)
            self.acknowledged.add((note.id, note.created_ms, body))
        except grpc.RpcError as error:
            self.errors.append(f"write `{kind}`, {error.code().name}: {error.details()}")
        return Call(start, time.monotonic())

    def run(self):
        pause = 0
        while not self.ended.wait(pause):
            with self.turn:
                self.calls.append(self.write())
            pause = max(0, self.calls[-1].start + 1 / RATE - time.monotonic())

    def latency(self, since=0):
        """Describe the calls of this drill, including the one that is running."""
        with self.turn:
            seconds = [call.end - call.start for call in self.calls if call.end > since] or [0]
        return f"{len(seconds)} writes, median {ms(statistics.median(seconds))}, longest {ms(max(seconds))}"


class Drills:
    """Each method in `NAMES` is a drill, which yields its figures."""

    NAMES = (
        "existing",
        "restart",
        "rolling",
        "kill",
        "position",
        "silent",
        "busy",
        "empty",
        "database",
        "large",
        "slow",
        "full",
        "deleted",
        "clock",
        "outvoted",
    )

    def __init__(self, cluster, given):
        self.cluster, self.given, self.client = cluster, given, Client(cluster)
        self.large_notes = given.megabytes * 1_000_000 // NOTE

    def settle(self):
        return wait("all replicas are in sync", self.cluster.in_sync, 300)

    def difference(self, node):
        """Say how a replica differs from what was acknowledged."""
        rows = self.cluster.query(node, f"SELECT * FROM notes WHERE length(body) < {NOTE}")
        [(large,)] = self.cluster.query(node, f"SELECT count(*) FROM notes WHERE length(body) = {NOTE}")
        lost = len(self.client.acknowledged - set(rows))
        twice = sum(count > 1 for count in Counter(body for _, _, body in rows).values())
        if lost or twice or large != self.large_notes:
            return f"{node}: {lost} writes lost or altered, {twice} duplicated, {large} of {self.large_notes} large"

    def check(self):
        self.settle()
        with self.client.turn:
            differences = [difference for node in NODES if (difference := self.difference(node))]
            errors, self.client.errors = self.client.errors, []
        if differences or errors:
            raise Failure("; ".join(differences + [f"{n} calls failed, {e}" for e, n in Counter(errors).items()]))

    def named(self, node, before, seconds=10):
        """Quote what `status` says about the node and did not say before."""

        def news():
            known = {re.sub(r"\d", "", line) for line in before}
            return [line for line in self.cluster.status(node) if re.sub(r"\d", "", line) not in known]

        end = time.monotonic() + seconds
        while not (lines := news()) and time.monotonic() < end:
            time.sleep(0.5)
        return f"status: {' | '.join(lines)}" if lines else f"status DOES NOT NAME {node}"

    def existing(self):
        """Always runs first, because it makes the tenant."""
        with closing(sqlite3.connect(self.cluster.file("g1"))) as db, db:
            db.execute("CREATE TABLE notes (id TEXT PRIMARY KEY, created_ms INTEGER, body BLOB)")
            rows = ((f"old-{i}", int(time.time() * 1000), os.urandom(NOTE)) for i in range(self.large_notes))
            db.executemany("INSERT INTO notes VALUES (?, ?, ?)", rows)
        added = self.cluster.run("repo", "add", TENANT, "--replica", "g1", "--reason", "existing data", "--yes")
        if added.returncode:
            raise Failure(added.stderr)
        self.client.thread.start()
        yield f"copied to two nodes in {self.settle():.1f} s"

    def restart(self):
        node = self.cluster.replica()
        self.cluster.stop_node(node)
        time.sleep(10)
        self.cluster.start_node(node)
        yield f"in sync {self.settle():.1f} s after its process was started"

    def rolling(self):
        for _ in range(2):
            for node in NODES:
                role, start = "primary" if node == self.cluster.primary() else "replica", time.monotonic()
                self.cluster.stop_node(node)
                self.cluster.start_node(node)
                wait(f"{node} is healthy", lambda node=node: self.cluster.healthy(node))
                self.settle()
                yield f"the {role} {node}: {self.client.latency(start)}"

    def kill_after_commit(self, node, which):
        (self.cluster.folder / "kill").write_text(str(self.cluster.pid(node, which)))
        (self.cluster.folder / "kill").rename(self.cluster.folder / node / "kill")

    def kill(self):
        for which, during in itertools.product(("service", "sidecar"), (False, True)):
            node, start, imports = self.cluster.primary(), time.monotonic(), self.cluster.imports()
            if during:
                self.kill_after_commit(node, which)
            else:
                with self.client.turn:
                    os.kill(self.cluster.pid(node, which), signal.SIGKILL)
            self.cluster.processes[node].wait(60)
            time.sleep(2)
            latency = self.client.latency(start)
            self.cluster.start_node(node)
            wait(f"{node} is healthy", lambda node=node: self.cluster.healthy(node))
            self.check()
            moment = "after a commit, before its response" if during else "between writes"
            yield f"{which}, {moment}: {latency}; {self.cluster.imports() - imports} snapshots"

    def position(self):
        """A replica is killed when its service has a write that its log lacks."""
        for which in ("service", "sidecar"):
            node, imports = self.cluster.replica(), self.cluster.imports()
            self.kill_after_commit(node, which)
            self.cluster.processes[node].wait(60)
            start = time.monotonic()
            wait(f"{node} is out of sync", lambda: not self.cluster.in_sync())
            self.cluster.start_node(node)
            self.settle()
            yield f"{which} of {node}: in sync {time.monotonic() - start:.1f} s after its end"
            self.check()
            if self.cluster.imports() != imports:
                raise Failure(f"{node} has imported a snapshot")

    def silent(self):
        """The primary's sidecar and service freeze, as if their machine had lost power."""
        for _ in range(5):
            node, start = self.cluster.primary(), time.monotonic()
            pids = [self.cluster.pid(node, which) for which in ("sidecar", "service")]
            try:
                for pid in pids:
                    os.kill(pid, signal.SIGSTOP)
                wait(f"{node} is replaced", lambda node=node: self.cluster.primary() not in (node, None))
                latency = self.client.latency(start)
            finally:
                for pid in pids:
                    os.kill(pid, signal.SIGCONT)
            wait(f"{node} is healthy", lambda node=node: self.cluster.healthy(node))
            self.check()
            yield f"{node}: {latency}"

    def busy(self):
        """Nothing fails, but six busy loops share the machine."""

        def logged():
            text = "".join(log.read_text() for log in self.cluster.folder.glob("s?.log"))
            return text.count('opinion="down"'), text.count("primary node changed")

        before, loop = logged(), ["timeout", str(self.given.busy), "sh", "-c", "while :; do :; done"]
        # Linux can share the CPU by sessions, and each process of the cluster has its own.
        for process in [subprocess.Popen(loop, start_new_session=True) for _ in range(6)]:
            process.wait()
        votes, failovers = (now - then for now, then in zip(logged(), before, strict=True))
        yield f"{votes} false opinions and {failovers} false failovers in {self.given.busy} s"

    def empty(self):
        node = self.cluster.replica()
        self.cluster.stop_node(node)
        shutil.rmtree(self.cluster.disk(node))
        time.sleep(1)
        self.cluster.start_node(node)
        yield f"in sync after {self.settle():.1f} s"

    def database(self):
        self.cluster.stop_database()
        try:
            time.sleep(self.given.outage)
        finally:
            self.cluster.start_database()
        yield f"down for {self.given.outage} s; reports in sync {self.settle():.1f} s after its return"

    def large(self):
        pb, count, start = self.client.pb, self.given.upload * 1_000_000 // NOTE, time.monotonic()
        batches = (pb.Batch(notes=[pb.Note(body=os.urandom(NOTE)) for _ in range(50)]) for _ in range(count // 50))
        try:
            self.large_notes += self.client.stubs[0].Upload(batches, **self.client.options).notes
        except grpc.RpcError as error:
            raise Failure(f"the upload failed, {error.code().name}: {error.details()}") from None
        yield f"an upload of {self.given.upload} MB took {time.monotonic() - start:.1f} s"
        self.check()
        call = self.client.write("slow")
        yield f"a write of 5 s took {call.end - call.start:.1f} s"
        files = (Path(f"/proc/{self.cluster.pid(node, 'sidecar')}/status") for node in NODES)
        peaks = (int(re.search(r"VmHWM:\s*(\d+)", file.read_text())[1]) * 1024 / 1e6 for file in files)
        yield "VmHWM of the sidecars: " + ", ".join(f"{peak:.0f} MB" for peak in peaks)

    def watch(self, node, before):
        """Describe the first ten seconds of a fault that has just begun."""
        start = time.monotonic()
        time.sleep(10)
        late = [call.end - start for call in self.client.calls if call.end > start and call.end - call.start > 0.15]
        yield f"{len(late)} writes took over 150 ms" + (f", the last until {late[-1]:.1f} s" if late else "")
        yield f"after the first second: {self.client.latency(start + 1)}"
        yield self.named(node, before)

    def slow(self):
        node = self.cluster.replica()
        before = self.cluster.status(node)
        pids = [f"--attach={self.cluster.pid(node, which)}" for which in ("service", "sidecar")]
        delay = ["--trace=fsync,fdatasync", "--inject=fsync,fdatasync:delay_exit=300ms"]
        strace = subprocess.Popen(["strace", "-fqq", "-o", os.devnull, *delay, *pids])
        try:
            yield from self.watch(node, before)
            if strace.poll() is not None:
                raise Failure("strace could not slow the disk down")
        finally:
            strace.terminate()
            strace.wait()
        yield f"in sync {self.settle():.1f} s after the disk has recovered"

    def full(self):
        """Moves a replica to a tmpfs for a while, and shrinks that."""
        node = self.cluster.replica()
        disk, aside = self.cluster.disk(node), self.cluster.folder / "aside"

        def move(*command):
            self.cluster.stop_node(node)
            aside.mkdir()
            subprocess.run(["mv", *disk.iterdir(), aside], check=True)
            subprocess.run([*command, disk], check=True)
            subprocess.run(["mv", *aside.iterdir(), disk], check=True)
            aside.rmdir()
            self.cluster.start_node(node)

        move("mount", "-t", "tmpfs", "tmpfs")
        self.settle()
        before, room = self.cluster.status(node), shutil.disk_usage(disk)
        with self.client.turn:
            subprocess.run(["mount", "-o", f"remount,size={shutil.disk_usage(disk).used + 65536}", disk], check=True)
        try:
            yield from self.watch(node, before)
        finally:
            subprocess.run(["mount", "-o", f"remount,size={room.total}", disk], check=True)
            move("umount")
        yield f"in sync {self.settle():.1f} s after a restart with room"

    def repaired(self, node):
        def equal():
            with self.client.turn:  # Holds the client up, but only once the replica counts as in sync.
                return not self.difference(node)

        return wait(f"{node} is repaired", lambda: self.cluster.in_sync() and equal())

    def deleted(self):
        node = self.cluster.replica()
        before, start = self.cluster.status(node), time.monotonic()
        self.cluster.query(node, "DELETE FROM notes WHERE rowid <= 10")
        verified = self.cluster.run("verify", TENANT)
        said = " ".join((verified.stdout + verified.stderr).split())
        yield f"`verify` exits with {verified.returncode} after {time.monotonic() - start:.1f} s: {said}"
        yield f"repaired {self.repaired(node):.1f} s later"
        yield self.named(node, before)

    def own_clock(self, node):
        before, switch = self.cluster.status(node), self.cluster.folder / node / "clock"
        switch.touch()
        self.client.write("clock")
        switch.unlink()
        yield f"on {node}: all equal after {sum(map(self.repaired, NODES)):.1f} s"
        yield self.named(node, before)

    def clock(self):
        yield from self.own_clock(self.cluster.replica())

    def outvoted(self):
        yield from self.own_clock(self.cluster.primary())

    def run(self, name):
        """Return whether the drill has passed."""
        print(name, flush=True)
        self.client.calls.clear()
        imports = self.cluster.imports()
        try:
            for figure in getattr(self, name)():
                print(f"  {figure}", flush=True)
            time.sleep(1)
            print(f"  {self.client.latency()}; {self.cluster.imports() - imports} snapshots")
            self.check()
            return True
        except Failure as failure:
            print(f"  FAILED: {failure}\n{self.cluster.run('explain', TENANT).stdout}", end="")
            return False
        finally:
            print(f"  load average {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores", flush=True)


def main():
    arguments = parser(__doc__)
    arguments.add_argument("drills", nargs="*", metavar="drill", help=f"of {', '.join(Drills.NAMES)}; default: all")
    arguments.add_argument("--commands", action="store_true", help="take snapshots by commands, not by gRPC methods")
    arguments.add_argument("--megabytes", type=int, default=400, help="the tenant's size (%(default)s)")
    arguments.add_argument("--upload", type=int, default=100, help="the upload's size in MB (%(default)s)")
    arguments.add_argument("--outage", type=int, default=300, help="seconds without PostgreSQL (%(default)s)")
    arguments.add_argument("--busy", type=int, default=60, help="seconds beside busy loops (%(default)s)")
    given = arguments.parse_intermixed_args()
    if unknown := set(given.drills) - set(Drills.NAMES):
        arguments.error(f"no such drill: {', '.join(unknown)}")
    with prepared(given, given.commands) as cluster:
        drills = Drills(cluster, given)
        try:
            cluster.start()
            names = ["existing", *(name for name in given.drills or Drills.NAMES if name != "existing")]
            if failed := [name for name in names if not drills.run(name)]:
                raise Failure(", ".join(failed))
        finally:
            drills.client.ended.set()


if __name__ == "__main__":
    main()
