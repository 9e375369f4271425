"""A highly available service for blobs, over quorate_node and SQLite.

python3 blobs.py --name g1 --listen 127.0.0.1:2305 --data /var/lib/blobs

With the environment variable QUORATE_NODE_TOKEN the node refuses calls that are not signed with that token.
"""

from __future__ import annotations

import argparse
import os
import signal
import sqlite3
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from threading import Lock

import grpc
from blobs_pb2 import Blob, GetRequest, ListRequest, PutReply
from blobs_pb2_grpc import BlobsServicer, BlobsStub, add_BlobsServicer_to_server
from grpc_health.v1.health import HealthServicer
from grpc_health.v1.health_pb2_grpc import add_HealthServicer_to_server

from quorate_node import Node, Repository


class Blobs(BlobsServicer):
    """The service. The same code runs on the primary and on the replicas."""

    def __init__(self, name: str, folder: Path) -> None:
        token = os.environ.get("QUORATE_NODE_TOKEN") or None
        self.node = Node(name, folder, catch_up=self.catch_up, remove=self.remove, token=token)
        self.path, self.lock = folder / "blobs.db", Lock()
        self.database = sqlite3.connect(self.path, check_same_thread=False)
        self.database.execute("PRAGMA journal_mode = WAL")
        self.database.execute("CREATE TABLE IF NOT EXISTS blobs (repository, key, data, PRIMARY KEY (repository, key))")

    def Put(self, request: Blob, context: grpc.ServicerContext) -> PutReply:
        if not request.key:
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, "`key` is empty")
        return self.node.write(
            context,
            lambda repository: self.store(repository, request),
            lambda replica: BlobsStub(replica).Put(request),
        )

    def Get(self, request: GetRequest, context: grpc.ServicerContext) -> Blob:
        for blob in self.read(self.node.repository(context), "AND key = ?", request.key):
            return blob
        context.abort(grpc.StatusCode.NOT_FOUND, f"there is no blob {request.key!r}")

    def List(self, request: ListRequest, context: grpc.ServicerContext) -> Iterator[Blob]:
        return self.read(self.node.repository(context))

    def store(self, repository: Repository, blob: Blob) -> PutReply:
        with self.lock, self.database:
            self.database.execute("REPLACE INTO blobs VALUES (?, ?, ?)", [repository.id, blob.key, blob.data])
        return PutReply()

    def read(self, repository: Repository, condition: str = "", *values: str) -> Iterator[Blob]:
        with closing(sqlite3.connect(self.path)) as database:
            query = f"SELECT key, data FROM blobs WHERE repository = ? {condition}"
            yield from (Blob(key=key, data=data) for key, data in database.execute(query, [repository.id, *values]))

    def catch_up(self, repository: Repository, source: grpc.Channel) -> None:
        blobs = [(repository.id, blob.key, blob.data) for blob in BlobsStub(source).List(ListRequest())]
        with self.lock, self.database:
            self.database.execute("DELETE FROM blobs WHERE repository = ?", [repository.id])
            self.database.executemany("INSERT INTO blobs VALUES (?, ?, ?)", blobs)

    def remove(self, repository: Repository) -> None:
        with self.lock, self.database:
            self.database.execute("DELETE FROM blobs WHERE repository = ?", [repository.id])


def main() -> None:
    parser = argparse.ArgumentParser(description="A storage node for blobs")
    parser.add_argument("--name", required=True, help="its storage name, as supervisors have it")
    parser.add_argument("--listen", required=True, help="address, as 127.0.0.1:2305")
    parser.add_argument("--data", required=True, type=Path, help="folder for the blobs")
    given = parser.parse_args()
    stops = {signal.SIGTERM, signal.SIGINT}
    signal.pthread_sigmask(signal.SIG_BLOCK, stops)  # They wait for `sigwait`.
    try:
        blobs = Blobs(given.name, given.data)
        options = [("grpc.so_reuseport", 0)]  # Else a second server could listen on the same port.
        server = grpc.server(ThreadPoolExecutor(16), None, [blobs.node], options, maximum_concurrent_rpcs=10_000)
        server.add_insecure_port(given.listen)
    except (OSError, RuntimeError, ValueError, sqlite3.Error) as error:
        sys.exit(f"blobs: {error}")
    blobs.node.add_to_server(server)
    add_BlobsServicer_to_server(blobs, server)
    add_HealthServicer_to_server(HealthServicer(), server)
    server.start()
    signal.sigwait(stops)
    server.stop(grace=5).wait()
    blobs.node.close()


if __name__ == "__main__":
    main()
