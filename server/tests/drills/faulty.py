"""The service of examples/notes for the drills. It records imports, and files in $NODE make it misbehave."""

import os
import signal
import time
from collections.abc import Iterator
from itertools import chain, islice
from pathlib import Path

import grpc
import notes_pb2 as pb
import service
import snapshot_pb2 as snap

NODE = Path(os.environ["NODE"])
insert, stamp, restore = service.Store.insert, service.stamp, service.Snapshots.Import


def faulty_insert(store: service.Store, tenant: str, notes: list[pb.Note], context: grpc.ServicerContext) -> None:
    if notes[0].body.startswith(b"slow"):
        time.sleep(5)
    insert(store, tenant, notes, context)
    if (victim := NODE / "kill").exists():  # The worst moment: the write is on disk, and nobody knows.
        pid = int(victim.read_text())
        victim.unlink()
        os.kill(pid, signal.SIGKILL)
        time.sleep(5)


def faulty_stamp(note: pb.Note, context: grpc.ServicerContext, index: int = 0) -> pb.Note:
    stamp(note, context, index)
    if note.body.startswith(b"clock") and (NODE / "clock").exists():
        note.created_ms = int(time.time() * 1000)
    return note


def recorded_import(
    snapshots: service.Snapshots, requests: Iterator[snap.ImportRequest], context: grpc.ServicerContext
) -> snap.ImportReply:
    first = list(islice(requests, 1))  # A sidecar that starts sends none, to see whether the method exists.
    with (NODE / "imports").open("a") as file:
        file.write("\n" * len(first))
    reply = restore(snapshots, chain(first, requests), context)
    with (NODE / "imported").open("a") as file:
        file.writelines(f"{request.path}\n" for request in first)
    return reply


service.stamp = faulty_stamp
service.Store.insert = faulty_insert  # type: ignore[assignment]
service.Snapshots.Import = recorded_import  # type: ignore[assignment]
(NODE / "pid").write_text(str(os.getpid()))
service.main()
