#!/usr/bin/env python3
"""Random faults in a whole cluster: three blob servers, three supervisors with routers, and clients that check what they read.

    nodes/test/faults.py --for 10m [--seed N] [--quorate PATH] -- COMMAND…

COMMAND starts a blob server, as for rules.py. Fails if an acknowledged write is lost, if a read goes back behind one, or if the
replicas do not become equal afterwards.
"""

from __future__ import annotations

import argparse
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from api.blobs_pb2 import ListRequest
from calls import BLOBS, Failed, check, encoded, eventually
from clients import Client, Seen
from cluster import blobs
from servers import Process, Server
from supervisors import Supervisor

CLIENTS = 6
PROGRESS_EVERY = 30
# What a run must have exercised. Faults go on until there were enough.
FAULTS_MIN = 4
CALLS_MIN = 50


class Faults:
    """A cluster, and what can happen to it."""

    def __init__(self, command: list[str], program: str, folder: Path, seed: int) -> None:
        self.chance = random.Random(seed)
        self.servers = [Server(command, name, folder) for name in ("g1", "g2", "g3")]
        self.supervisors = [Supervisor(program, name, folder, self.servers) for name in ("s1", "s2", "s3")]
        self.processes: list[Process] = [*self.supervisors, *self.servers]
        self.seen, self.played = Seen(), Counter[str]()
        self.longest_recovery = 0.0
        routers = [supervisor.router for supervisor in self.supervisors]
        self.clients = [Client(f"tenant-{number}", routers, self.seen, seed + number) for number in range(CLIENTS)]

    def start(self) -> None:
        for server in self.servers:
            server.start()
        for server in self.servers:
            server.wait()
        for supervisor in self.supervisors:
            # The first one makes the database.
            supervisor.start()
            supervisor.wait()

    def close(self) -> None:
        for process in self.processes:
            process.kill()

    def play(self, until: float) -> None:
        """Plays one fault after the other. The next one may come before all replicas are up to date again."""
        faults: list[Callable[[], None]] = [
            self.node_killed,
            self.node_frozen,
            self.node_emptied,
            self.primary_moved,
            self.supervisor_killed,
        ]
        if shutil.which("ss") and os.geteuid() == 0:
            faults.append(self.connections_cut)
        else:
            print("not played: resetting connections needs ss and root", flush=True)
        while time.monotonic() < until or self.played.total() < FAULTS_MIN:
            fault = self.chance.choice(faults)
            fault()
            self.played[fault.__name__.replace("_", " ")] += 1
            time.sleep(self.chance.uniform(0, 3))

    def node_killed(self) -> None:
        server = self.chance.choice(self.servers)
        server.kill()
        time.sleep(self.chance.uniform(0, 4))
        server.start()
        server.wait()

    def node_frozen(self) -> None:
        server = self.chance.choice(self.servers)
        server.freeze()
        time.sleep(self.chance.uniform(0.05, 4))
        server.thaw()

    def connections_cut(self) -> None:
        """Resets all connections of a node, as a firewall may do. Needs root."""
        address = self.chance.choice(self.servers).address
        ends = f"( src {address} or dst {address} )"
        subprocess.run(["ss", "--kill", "--tcp", "state", "established", ends], capture_output=True, check=False, timeout=10)

    def node_emptied(self) -> None:
        # With a second outdated replica the last copy could be lost.
        self.wait_until_well()
        self.chance.choice(self.servers).restart(empty=True)

    def primary_moved(self) -> None:
        to = self.chance.choice(self.servers).name
        # Refused if that node has not all writes.
        self.chance.choice(self.supervisors).switch_over(self.chance.choice(self.clients).path, to)

    def supervisor_killed(self) -> None:
        supervisor = self.chance.choice(self.supervisors)
        supervisor.kill()
        time.sleep(self.chance.uniform(0, 4))
        supervisor.start()
        supervisor.wait()

    def wait_until_well(self) -> None:
        began = time.monotonic()
        # Copies that the faults have failed are retried after a backoff of minutes.
        eventually(self.supervisors[0].all_is_well, "all nodes are healthy and up to date", 180, pause=0.2)
        self.longest_recovery = max(self.longest_recovery, time.monotonic() - began)

    def check_replicas(self) -> None:
        """Compares all replicas with what the clients were answered."""
        for client in self.clients:
            claim = self.supervisors[0].claim(client.path)
            primary = next(server for server in self.servers if server.name == claim.primary)
            metadata = [*claim.metadata(), ("quorate-path", client.path), ("quorate-primary-address", encoded(primary.address))]
            expected = blobs(primary.call(BLOBS + "List", ListRequest(), metadata).ok())
            for key in client.history.lost(expected):
                self.seen.add("lost")
                self.seen.problem(f"{client.path}: {key} is {expected.get(key)!r}: {client.history.expected(key)}")
            for server in self.servers:
                # A replica may have to catch up before it answers reads.
                answer = eventually(lambda of=server, at=metadata: _listed(of, at), f"{server.name} answers reads", 10)  # type: ignore[misc]
                if answer[0] != expected:
                    self.seen.problem(f"{client.path}: {server.name} and its primary {primary.name} have different data")

    def summary(self) -> str:
        counts = self.seen.counts
        faults = ", ".join(f"{name} {count}" for name, count in sorted(self.played.items())) or "none yet"
        return (
            f"{counts['writes']} writes, {counts['failed writes']} failed, the longest took {self.seen.longest:.1f} s; "
            f"{counts['reads']} reads, {counts['failed reads']} failed; faults: {faults}; "
            f"all was well again after {self.longest_recovery:.0f} s at most; lost: {counts['lost']}"
        )


def _listed(server: Server, metadata: list[tuple[str, str]]) -> list[dict[str, bytes]]:
    answer = server.call(BLOBS + "List", ListRequest(), metadata)
    return [blobs(answer)] if answer.is_ok else []


def duration(text: str) -> int:
    found = re.fullmatch(r"(\d+)([smh])", text)
    if not found:
        raise argparse.ArgumentTypeError(f"{text!r} is no duration: use 30s, 10m or 2h")
    return int(found[1]) * {"s": 1, "m": 60, "h": 3600}[found[2]]


def play(faults: Faults, lasting: int) -> None:
    """Plays faults while the clients run, and checks the replicas after that."""
    faults.start()
    stop, began = threading.Event(), time.monotonic()

    def report() -> None:
        while not stop.wait(PROGRESS_EVERY):
            print(f"{time.monotonic() - began:.0f} s: {faults.summary()}", flush=True)

    threads = [threading.Thread(target=client.run, args=[stop]) for client in faults.clients]
    threads.append(threading.Thread(target=report))
    for thread in threads:
        thread.start()
    try:
        faults.play(began + lasting)
        # Replicas must become equal also while writes go on.
        faults.wait_until_well()
    finally:
        stop.set()
        for thread in threads:
            thread.join()
    faults.wait_until_well()
    faults.check_replicas()
    for kind in ("writes", "reads"):
        check(faults.seen.counts[kind] >= CALLS_MIN, f"fewer than {CALLS_MIN} {kind} were acknowledged")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--for", dest="lasting", metavar="DURATION", type=duration, default="10m", help="default: 10m")
    parser.add_argument(
        "--seed", type=int, default=random.SystemRandom().randrange(1_000_000), help="repeats the same order of faults"
    )
    parser.add_argument("--quorate", metavar="PATH", default="quorate", help="the program; default: the one on the PATH")
    parser.add_argument("command", nargs="+", metavar="COMMAND", help="the blob server and its first arguments, after `--`")
    given = parser.parse_args()
    if not shutil.which(given.quorate):
        parser.error(f"--quorate {given.quorate!r}: there is no such program")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped by SIGTERM"))
    print(f"seed {given.seed}", flush=True)
    with tempfile.TemporaryDirectory(prefix="quorate-faults-") as folder:
        faults = Faults(given.command, given.quorate, Path(folder), given.seed)
        try:
            play(faults, given.lasting)
            check(not faults.seen.problems, f"{len(faults.seen.problems)} problems, see above")
        except Failed as error:
            print(f"FAILED: {error}\n{faults.summary()}")
            for process in faults.processes:
                print(f"--- {process.log.name}\n{process.log_end()}")
            return 1
        finally:
            faults.close()
    print(faults.summary())
    return 0


if __name__ == "__main__":
    sys.exit(main())
