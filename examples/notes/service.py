"""Notes, with one SQLite file for each tenant, to run behind `quorate sidecar`."""

import argparse
import logging
import marshal
import os
import signal
import sqlite3
import tempfile
import threading
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from hashlib import sha256
from pathlib import Path
from typing import Any

import grpc
import notes_pb2 as pb
import notes_pb2_grpc as rpc
import snapshot_pb2 as snap
import snapshot_pb2_grpc as snap_rpc

TOKEN = "Bearer " + os.environ["NOTES_TOKEN"]
KEEP_MS = 90 * 86400 * 1000


class Store:
    """The files of all tenants."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.locks: dict[str, threading.Lock] = {}
        self.open: dict[str, sqlite3.Connection] = {}

    def file(self, tenant: str) -> Path:
        if not tenant.replace("-", "").isalnum():
            raise ValueError(f"{tenant!r} is no tenant")
        return self.folder / f"{tenant}.db"

    def connect(self, tenant: str) -> sqlite3.Connection:
        db = sqlite3.connect(self.file(tenant), check_same_thread=False, timeout=30)
        db.execute("PRAGMA journal_mode = WAL")
        db.execute("PRAGMA synchronous = FULL")
        db.execute("CREATE TABLE IF NOT EXISTS notes (id TEXT PRIMARY KEY, created_ms INTEGER, body BLOB)")
        db.execute("CREATE TABLE IF NOT EXISTS applied (position TEXT)")
        return db

    @contextmanager
    def transaction(self, tenant: str) -> Iterator[sqlite3.Connection]:
        with self.locks.setdefault(tenant, threading.Lock()):
            if tenant not in self.open:
                self.open[tenant] = self.connect(tenant)
            with self.open[tenant] as db:
                yield db

    @contextmanager
    def write(self, tenant: str, context: grpc.ServicerContext) -> Iterator[sqlite3.Connection]:
        """Begin a transaction that also stores the write's position, so that a crash costs no snapshot."""
        with self.transaction(tenant) as db:
            if position := dict(context.invocation_metadata()).get("quorate-position"):
                db.execute("DELETE FROM applied WHERE position < ?", [position])
                if db.execute("SELECT * FROM applied").fetchall():
                    context.abort(grpc.StatusCode.ABORTED, "this position was applied already")
                db.execute("INSERT INTO applied VALUES (?)", [position])
            yield db

    def insert(self, tenant: str, notes: Iterable[pb.Note], context: grpc.ServicerContext) -> None:
        with self.write(tenant, context) as db:
            db.executemany("INSERT INTO notes VALUES (?, ?, ?)", ((n.id, n.created_ms, n.body) for n in notes))


def stamp(note: pb.Note, context: grpc.ServicerContext, index: int = 0) -> pb.Note:
    """Give a note an id and a time that are equal on all replicas."""
    given = dict(context.invocation_metadata())
    note.id, note.created_ms = f"{int(given['quorate-seed']):016x}{index:016x}", int(given["quorate-time"])
    return note


class Notes(rpc.NotesServicer):
    """What clients call."""

    def __init__(self, folder: Path) -> None:
        self.store = Store(folder)

    def tenant(self, context: grpc.ServicerContext) -> str:
        name = str(dict(context.invocation_metadata()).get("x-tenant", ""))
        if not name.replace("-", "").isalnum():
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, "x-tenant")
        return name

    def Insert(self, note: pb.Note, context: grpc.ServicerContext) -> pb.Note:
        self.store.insert(self.tenant(context), [stamp(note, context)], context)
        return note

    def Upload(self, batches: Iterator[pb.Batch], context: grpc.ServicerContext) -> pb.Count:
        notes = [stamp(note, context, i) for i, note in enumerate(n for batch in batches for n in batch.notes)]
        self.store.insert(self.tenant(context), notes, context)
        return pb.Count(notes=len(notes))

    def Export(self, request: pb.Empty, context: grpc.ServicerContext) -> Iterator[pb.Batch]:
        with closing(self.store.connect(self.tenant(context))) as db:
            rows = db.execute("SELECT id, created_ms, body FROM notes")
            while some := rows.fetchmany(500):
                yield pb.Batch(notes=[pb.Note(id=i, created_ms=c, body=b) for i, c, b in some])

    def GetNote(self, note: pb.Note, context: grpc.ServicerContext) -> pb.Note:
        with closing(self.store.connect(self.tenant(context))) as db:
            for i, c, b in db.execute("SELECT id, created_ms, body FROM notes WHERE id = ?", [note.id]):
                return pb.Note(id=i, created_ms=c, body=b)
        context.abort(grpc.StatusCode.NOT_FOUND, "no such note")

    def Clean(self, request: pb.Empty, context: grpc.ServicerContext) -> pb.Count:
        now_ms = int(dict(context.invocation_metadata())["quorate-time"])
        with self.store.write(self.tenant(context), context) as db:
            return pb.Count(notes=db.execute("DELETE FROM notes WHERE created_ms < ?", [now_ms - KEEP_MS]).rowcount)


class Snapshots(Store, snap_rpc.SnapshotsServicer, snap_rpc.SizesServicer, snap_rpc.PositionsServicer):
    """What the sidecar calls, unless it has commands."""

    def Export(self, request: snap.ExportRequest, context: grpc.ServicerContext) -> Iterator[snap.ExportReply]:
        with closing(self.connect(request.path)) as db:
            # One statement sees one state of the file, whatever is written after its first row.
            for row in db.execute("SELECT * FROM notes ORDER BY rowid"):
                yield snap.ExportReply(data=marshal.dumps(row, 2))

    def Import(self, requests: Iterator[snap.ImportRequest], context: grpc.ServicerContext) -> snap.ImportReply:
        with tempfile.TemporaryFile(dir=self.folder) as file:
            for request in requests:
                file.write(request.data)
                if request.is_last:
                    file.seek(0)
                    with self.transaction(request.path) as db:
                        db.execute("DELETE FROM notes")
                        db.execute("DELETE FROM applied")
                        while file.peek(1):
                            db.execute("INSERT INTO notes VALUES (?, ?, ?)", marshal.load(file))
        return snap.ImportReply()

    def Remove(self, request: snap.RemoveRequest, context: grpc.ServicerContext) -> snap.RemoveReply:
        with self.transaction(request.path) as db:
            db.executescript("DELETE FROM notes; DELETE FROM applied")
            db.executescript("VACUUM; PRAGMA wal_checkpoint(TRUNCATE)")  # Deleted rows stay in the file otherwise.
        return snap.RemoveReply()

    def Digest(self, request: snap.DigestRequest, context: grpc.ServicerContext) -> snap.DigestReply:
        rows = (sha256(row.data).digest() for row in self.Export(snap.ExportRequest(path=request.path), context))
        return snap.DigestReply(digest=sha256(b"".join(rows)).digest())

    def Applied(self, request: snap.AppliedRequest, context: grpc.ServicerContext) -> snap.AppliedReply:
        with self.transaction(request.path) as db:
            [(position,)] = db.execute("SELECT max(position) FROM applied")
        return snap.AppliedReply(position=position)

    def List(self, request: snap.ListRequest, context: grpc.ServicerContext) -> Iterator[snap.RepositorySize]:
        for file in self.folder.glob("*.db"):
            with closing(self.connect(file.stem)) as db:
                [(size,)] = db.execute("SELECT page_count * page_size FROM pragma_page_count, pragma_page_size")
            yield snap.RepositorySize(path=file.stem, bytes=size)


class Auth(grpc.ServerInterceptor):
    """Refuses calls without the token."""

    def intercept_service(self, continuation: Callable[..., Any], details: grpc.HandlerCallDetails) -> Any:
        if dict(details.invocation_metadata).get("authorization") == TOKEN:
            return continuation(details)
        return grpc.stream_stream_rpc_method_handler(lambda _, c: c.abort(grpc.StatusCode.UNAUTHENTICATED, "token"))


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--listen", required=True)
    parser.add_argument("--data", required=True, type=Path)
    parser.add_argument("--no-snapshots", action="store_true", help="leave snapshots to commands.py")
    given = parser.parse_args()
    logging.basicConfig(level=logging.INFO, format="%(created).3f %(name)s %(levelname)s %(message)s")
    stops = {signal.SIGTERM, signal.SIGINT}
    signal.pthread_sigmask(signal.SIG_BLOCK, stops)
    given.data.mkdir(parents=True, exist_ok=True)
    notes = Notes(given.data)
    server = grpc.server(ThreadPoolExecutor(32), interceptors=[Auth()], options=[("grpc.so_reuseport", 0)])
    rpc.add_NotesServicer_to_server(notes, server)
    if not given.no_snapshots:
        snapshots = Snapshots(given.data)
        snap_rpc.add_SnapshotsServicer_to_server(snapshots, server)
        snap_rpc.add_SizesServicer_to_server(snapshots, server)
        snap_rpc.add_PositionsServicer_to_server(snapshots, server)
    server.add_insecure_port(given.listen)
    server.start()
    signal.sigwait(stops)
    server.stop(grace=5).wait()


if __name__ == "__main__":
    main()
