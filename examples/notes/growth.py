#!/usr/bin/env python3
"""Grow a cluster of the notes service from three nodes to six while clients write. Then one dies, and one is retired.

At the end a primary moves during a large upload.
Fails for failed calls, lost or duplicated writes, data that is left behind, uneven nodes and needless copies.
"""

import itertools
import os
import random
import threading
import time
from collections import Counter

import grpc

from cluster import LATER, NODES, Failure, parser, prepared, wait

NOTE = 20_000  # The bytes of a note that only takes up room.
UPLOAD = 5_000  # The notes of a large call: 100 MB.
UPLOAD_SECONDS = 8
WRITERS = 4
RATE = 10  # Of each writer.


class Clients:
    """Write to random tenants through each router in turn, and read each note back. They never retry."""

    def __init__(self, cluster, tenants):
        import notes_pb2
        import notes_pb2_grpc

        self.pb, self.cluster, self.tenants = notes_pb2, cluster, tenants
        self.stubs = [notes_pb2_grpc.NotesStub(grpc.insecure_channel(router)) for router in cluster.routers]
        self.numbers, self.seconds, self.errors = itertools.count(), [], []
        self.acknowledged = {tenant: [] for tenant in tenants}
        self.ended = threading.Event()
        self.threads = [threading.Thread(target=self.run, daemon=True) for _ in range(WRITERS)]

    def start(self):
        for thread in self.threads:
            thread.start()

    def options(self, tenant):
        return {"metadata": [("x-tenant", tenant), ("authorization", self.cluster.authorization)], "timeout": 120}

    def upload(self, tenant, numbers):
        """One call, with a large note for each number."""
        batches = (self.pb.Batch(notes=[self.pb.Note(body=os.urandom(NOTE))]) for _ in numbers)
        self.stubs[0].Upload(batches, **self.options(tenant))

    def run(self):
        while not self.ended.wait(1 / RATE):
            number, tenant, start = next(self.numbers), random.choice(list(self.tenants)), time.monotonic()
            writer, reader = (self.stubs[(number + i) % len(self.stubs)] for i in (0, 1))
            try:
                note = writer.Insert(self.pb.Note(body=b"%d" % number), **self.options(tenant))
                self.acknowledged[tenant].append((note.id, note.body))
                reader.GetNote(note, **self.options(tenant))
            except grpc.RpcError as error:
                self.errors.append(f"{tenant}, {error.code().name}: {error.details()}")
            self.seconds.append(time.monotonic() - start)


class Drill:
    """Creates the tenants of the clients, and compares their replicas with the acknowledged writes."""

    def __init__(self, cluster, clients):
        self.cluster, self.clients, self.alive = cluster, clients, list(NODES)

    def do(self, *arguments):
        done = self.cluster.run(*arguments, "--yes", "--reason=a drill")
        if done.returncode:
            raise Failure(f"`{' '.join(arguments)}` exits with {done.returncode}: {done.stdout}{done.stderr}")

    def large_notes(self, node, tenant):
        if not self.cluster.file(node, tenant).exists():
            return 0
        return self.cluster.query(node, f"SELECT count(*) FROM notes WHERE length(body) = {NOTE}", tenant)[0][0]

    def add_tenants(self):
        for tenant in self.clients.tenants:
            self.do("repo", "add", tenant)
            self.clients.upload(tenant, range(self.clients.tenants[tenant]))
        for tenant in self.clients.tenants:
            self.settle(tenant)

    def settle(self, tenant):
        wait("all are in sync", lambda: self.cluster.explain(tenant).get("availability", {}).get("copies") == 3)

    def check(self, tenant):
        self.settle(tenant)
        hosts = [node for node in self.alive if self.large_notes(node, tenant)]
        for node in hosts:
            rows = self.cluster.query(node, f"SELECT id, body FROM notes WHERE length(body) < {NOTE}", tenant)
            is_whole = self.large_notes(node, tenant) == self.clients.tenants[tenant]
            if len(hosts) != 3 or not is_whole or sorted(rows) != sorted(self.clients.acknowledged[tenant]):
                raise Failure(f"{tenant} is on {hosts}, and {node} has {len(rows)} of its notes")
        if not hosts:
            raise Failure(f"{tenant} is gone")

    def finish(self):
        self.clients.ended.set()
        for thread in self.clients.threads:
            thread.join()
        if self.clients.errors:
            raise Failure(str(Counter(self.clients.errors)))
        for tenant in self.clients.tenants:
            self.check(tenant)


class Growth(Drill):
    """The steps of the drill."""

    necessary = 0

    def loads(self):
        return {node["storage"]: node for node in self.cluster.get("moves").get("nodes", [])}

    def rests(self):
        now = self.cluster.get("moves")
        deleting = (node["deletions"] for node in now.get("nodes", []) if node["storage"] in self.alive)
        return now and not (now["running"] or now["waiting"] or any(deleting))

    def held(self, node):
        """In MB, by the node's own files."""
        return sum(self.large_notes(node, tenant) for tenant in self.clients.tenants) * NOTE / 1e6

    def copied(self):
        """In MB, by the imports that the services have seen."""
        tenants = (tenant for file in self.cluster.folder.glob("g?/imported") for tenant in file.read_text().split())
        return sum(self.clients.tenants[tenant] for tenant in tenants) * NOTE / 1e6

    def measure(self, name, step):
        """The step returns the least MB that can make the nodes even."""
        start, before = time.monotonic(), self.copied()
        self.clients.seconds.clear()
        necessary = step()
        self.necessary += necessary
        self.do("rebalance")
        took = time.monotonic() - start
        wait("nothing moves", self.rests, 600)
        copied, held = self.copied() - before, {node: self.held(node) for node in self.alive}
        uneven = max(abs(one * len(held) / sum(held.values()) - 1) for one in held.values())
        print(f"{name}: {took:.1f} s; {copied:.0f} MB copied, {copied / necessary:.2f} times what was necessary")
        print(f"  MB: {', '.join(f'{node} {one:.0f}' for node, one in held.items())}; {uneven:.1%} from even")
        led = Counter()
        for tenant, notes in self.clients.tenants.items():
            led[self.cluster.explain(tenant)["primary"]] += notes * NOTE / 1e6
        print(f"  MB as primary: {', '.join(f'{node} {led[node]:.0f}' for node in self.alive)}")
        print(f"  {len(self.clients.seconds)} writes and reads, longest {max(self.clients.seconds):.2f} s", flush=True)
        if self.clients.errors or self.copied() > 1.2 * self.necessary or uneven > 0.1:
            raise Failure(f"{name}: {Counter(self.clients.errors) or 'see the figures'}")

    def grow(self):
        share = sum(map(self.held, NODES)) * len(LATER) / len(NODES + LATER)
        for node in LATER:
            self.cluster.start_node(node)
        self.alive += LATER
        wait("they have joined", lambda: all(self.loads().get(node, {}).get("bytes") is not None for node in LATER))
        wait("they are healthy", lambda: "6 of 6 healthy" in self.cluster.run("status").stdout)
        self.do("rebalance", "--on")
        return share

    def die(self):
        lost = self.held("g2")
        self.cluster.kill_node("g2")
        self.alive.remove("g2")
        wait("its replicas are rebuilt", lambda: self.loads().get("g2", {}).get("replicas") == 0, 600)
        return lost

    def retire(self):
        held = self.held("g1")
        self.do("decommission", "g1")
        if self.held("g1"):
            raise Failure("g1 still has data")
        self.cluster.stop_node("g1")
        self.alive.remove("g1")
        self.do("remove-node", "g1")
        return held

    def move_during_upload(self, tenant):
        """A router cannot repeat such a call, and it takes longer than a handover waits."""
        known = self.cluster.explain(tenant)
        hosts = {replica["storage"] for replica in known["replicas"]}
        places = [f"--from={known['primary']}", f"--to={min(set(self.alive) - hosts)}"]

        def numbers():
            yield from range(UPLOAD // 2)
            self.do("repo", "move", tenant, *places, "--no-wait")
            wait("the handover is due", lambda: "running writes" in self.cluster.run("moves").stdout)
            for number in range(UPLOAD // 2):
                yield number
                time.sleep(UPLOAD_SECONDS / (UPLOAD // 2))

        self.do("rebalance", "--off")
        start = time.monotonic()
        try:
            self.clients.upload(tenant, numbers())
        except grpc.RpcError as error:
            raise Failure(f"the upload, {error.code().name}: {error.details()}") from error
        self.clients.tenants[tenant] += UPLOAD
        uploaded = time.monotonic() - start
        wait("it has moved", self.rests)
        print(f"a primary moves during an upload of {uploaded:.1f} s: {time.monotonic() - start:.1f} s")

    def run(self):
        # All nodes share one disk here.
        self.do("settings", "watermark=100", "rebuild_delay=5s")
        self.add_tenants()
        # The first imports were of empty tenants.
        for file in self.cluster.folder.glob("g?/imported"):
            file.unlink()
        self.clients.start()
        self.measure("three nodes join", self.grow)
        self.measure("g2 dies", self.die)
        self.measure("g1 is retired", self.retire)
        print(f"in all: {self.copied() / self.necessary:.2f} times what was necessary")
        self.move_during_upload(min(self.clients.tenants, key=self.clients.tenants.get))
        self.finish()


def main():
    arguments = parser(__doc__)
    arguments.add_argument("--megabytes", type=int, default=560, help="the size of all tenants (%(default)s)")
    given = arguments.parse_args()
    weights = [1 / (rank + 5) for rank in range(30)]
    notes = (round(weight / sum(weights) * given.megabytes * 1e6 / NOTE) for weight in weights)
    with prepared(given) as cluster:
        clients = Clients(cluster, {f"tenant-{rank}": count for rank, count in enumerate(notes)})
        try:
            cluster.start()
            Growth(cluster, clients).run()
        finally:
            clients.ended.set()


if __name__ == "__main__":
    main()
