"""The service for the drills. It records imports, and files in $NODE make it misbehave."""

import os
import signal
import time
from itertools import chain, islice
from pathlib import Path

import service

NODE = Path(os.environ["NODE"])
insert, stamp, restore = service.Store.insert, service.stamp, service.Snapshots.Import


def faulty_insert(store, tenant, notes, context):
    if notes[0].body.startswith(b"slow"):
        time.sleep(5)
    insert(store, tenant, notes, context)
    if (victim := NODE / "kill").exists():  # The worst moment: the write is on disk, and nobody knows.
        pid = int(victim.read_text())
        victim.unlink()
        os.kill(pid, signal.SIGKILL)
        time.sleep(5)


def faulty_stamp(note, context, index=0):
    stamp(note, context, index)
    if note.body.startswith(b"clock") and (NODE / "clock").exists():
        note.created_ms = int(time.time() * 1000)
    return note


def recorded_import(snapshots, requests, context):
    first = list(islice(requests, 1))  # A sidecar that starts sends none, to see whether the method exists.
    with (NODE / "imports").open("a") as file:
        file.write("\n" * len(first))
    reply = restore(snapshots, chain(first, requests), context)
    with (NODE / "imported").open("a") as file:
        file.writelines(f"{request.path}\n" for request in first)
    return reply


service.Store.insert, service.stamp, service.Snapshots.Import = faulty_insert, faulty_stamp, recorded_import
(NODE / "pid").write_text(str(os.getpid()))
service.main()
