#!/usr/bin/env python3
"""Checks that a node library follows the rules of nodes/README.md.

    pip install -r nodes/test/requirements.txt
    nodes/test/rules.py [--only NAME] -- COMMAND…

COMMAND starts a blob server of the library. It gets `--name g1 --listen 127.0.0.1:PORT --data FOLDER`, and in some cases a
token in the environment variable QUORATE_NODE_TOKEN. The tests speak only gRPC with it.
"""

from __future__ import annotations

import argparse
import inspect
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from types import ModuleType

from calls import Failed
from cases import (
    connections,
    copies,
    crashes,
    drains,
    epochs,
    fence,
    holds,
    metadata,
    reconcile,
    replicas,
    timeouts,
    tokens,
    writes,
)
from cluster import Cluster

Case = Callable[[Cluster], None]
# Seconds between the starts of cases that run at the same time.
STAGGER = 0.2


def cases_of(module: ModuleType) -> dict[str, Case]:
    """The public functions that the module defines."""
    functions = {name: each for name, each in vars(module).items() if inspect.isfunction(each) and not name.startswith("_")}
    return {name: each for name, each in functions.items() if each.__module__ == module.__name__}


def arguments(cases: dict[str, Case]) -> tuple[dict[str, Case], list[str]]:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", metavar="NAME", default="", help="only cases whose name contains NAME")
    parser.add_argument("--list", action="store_true", help="list the cases")
    parser.add_argument("command", nargs="*", metavar="COMMAND", help="the blob server and its first arguments, after `--`")
    given = parser.parse_args()
    selected = {name: case for name, case in cases.items() if given.only in name}
    if given.list:
        print("\n".join(selected))
        parser.exit()
    if not selected:
        parser.error(f"--only {given.only!r}: no case has this in its name; --list shows them")
    if not given.command:
        parser.error("the command of a blob server is missing, as in: rules.py -- python3 blobs.py")
    return selected, given.command


def problem_of(function: Callable[[], None]) -> str:
    """Why the function failed; empty if it passed."""
    try:
        function()
    except Failed as error:
        return str(error)
    except Exception:
        return traceback.format_exc()
    return ""


def play(cases: dict[str, Case], cluster: Cluster) -> int:
    """Plays the cases at the same time, and prints their results. Returns how many have failed."""
    not_ready = problem_of(cluster.ready)

    def timed(case: Case, turn: int) -> tuple[str, float]:
        # Their first calls would delay each other.
        time.sleep(turn * STAGGER)
        began = time.monotonic()
        return not_ready or problem_of(partial(case, cluster)), time.monotonic() - began

    # The first runs in this thread: Linux kills a server when the thread that has started it ends.
    first, *others = cases.values()
    with ThreadPoolExecutor(len(cases)) as threads:
        later = threads.map(timed, others, range(1, len(cases)))
        results = [timed(first, 0), *later]
    cluster.end_case()
    for name, (problem, took) in zip(cases, results, strict=True):
        print(f"FAILED  {name}, {took:.1f} s: {problem}" if problem else f"ok      {name}, {took:.1f} s")
    failed = sum(bool(problem) for problem, _ in results)
    for server in cluster.servers if failed else ():
        for line in server.log_end().splitlines():
            print(f"        {server.name}: {line}")
    sys.stdout.flush()
    return failed


def main() -> int:
    modules = (
        fence,
        holds,
        drains,
        writes,
        metadata,
        replicas,
        reconcile,
        epochs,
        copies,
        connections,
        tokens,
        crashes,
        timeouts,
    )
    cases, command = arguments({name: case for module in modules for name, case in cases_of(module).items()})
    # These mostly wait, and restart no server.
    together = {name: case for name, case in cases.items() if case.__module__ == timeouts.__name__}
    groups = [*({name: case} for name, case in cases.items() if name not in together), together]
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped by SIGTERM"))
    with tempfile.TemporaryDirectory(prefix="quorate-rules-") as folder:
        cluster = Cluster(command, Path(folder))
        try:
            failed = sum(play(group, cluster) for group in groups if group)
        finally:
            cluster.close()
    print(f"{len(cases) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
