"""Three blob servers, and repositories on them. The test plays the supervisor, which decides on primaries, and the router."""

from __future__ import annotations

import itertools
import time
import uuid
from collections.abc import Callable, Iterable
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Protocol, TypeVar

import grpc

from api import blobs_pb2, fence_pb2, node_pb2
from calls import BLOBS, FENCE, NODE, Answer, Claim, Metadata, check, encoded, eventually
from peer import Peer
from servers import Server

Result = TypeVar("Result")
ERA = 1
# How long a router sends a refused write again.
REPEATED_FOR = 3


class Node(Protocol):
    """A blob server or a scripted node."""

    @property
    def name(self) -> str: ...
    @property
    def address(self) -> str: ...


class Cluster:
    def __init__(self, command: list[str], folder: Path) -> None:
        self.id = f"cluster-{uuid.uuid4()}"
        self.g1, self.g2, self.g3 = (Server(command, name, folder) for name in ("g1", "g2", "g3"))
        self.servers = (self.g1, self.g2, self.g3)
        # One sequence for all repositories, as in the database.
        self._epochs, self._repositories = itertools.count(1), itertools.count(1)
        self._peers: list[Peer] = []
        self._threads = ThreadPoolExecutor(64)

    def claim(self, repository: int, primary: Node) -> Claim:
        """The claim of a new epoch."""
        return Claim(self.id, repository, f"{ERA}.{next(self._epochs)}", primary.name)

    def repository(self, primary: Node | None = None, path: str = "") -> Repository:
        return Repository(self, next(self._repositories), path, primary or self.g1)

    def peer(self, name: str) -> Peer:
        """A scripted node, until the case ends."""
        peer = Peer(name)
        self._peers.append(peer)
        return peer

    def run(self, function: Callable[[], Result]) -> Future[Result]:
        """Calls the function in a thread of its own."""
        return self._threads.submit(function)

    def restart(self, *servers: Server, **environment: str) -> None:
        """Restarts servers with these environment variables, until the case ends."""
        for server in servers:
            server.kill()
            server.environment = environment
        self.ready()

    def ready(self) -> None:
        """Starts the servers that do not run, and waits until all serve."""
        for server in self.servers:
            server.thaw()
            if not server.is_running:
                server.start()
        for server in self.servers:
            server.wait()

    def end_case(self) -> None:
        while self._peers:
            self._peers.pop().stop()
        for server in self.servers:
            if server.environment:
                server.kill()
                server.environment = {}

    def close(self) -> None:
        self.end_case()
        for server in self.servers:
            server.kill()
            server.channel.close()
        self._threads.shutdown(cancel_futures=True)


class Repository:
    """A repository, its current claim, and the calls that a router and a supervisor make for it."""

    def __init__(self, cluster: Cluster, number: int, path: str, primary: Node) -> None:
        self.cluster, self.number, self.path = cluster, number, path or f"tenant-{number}"
        self.primary: Node = primary
        self.claim = cluster.claim(number, primary)
        # The identity of the primary's epoch store, if a case wants it to be compared.
        self.primary_log = ""
        # Further metadata of all calls.
        self.more: Metadata = []

    def elect(self, primary: Node) -> Claim:
        """Begins the next epoch with this primary. Returns the claim of the former one."""
        former, self.primary = self.claim, primary
        self.claim = self.cluster.claim(self.number, primary)
        return former

    def metadata(self, claim: Claim | None = None, address: str = "") -> Metadata:
        """The metadata of reads. Without `address` it has that of the primary."""
        return [
            *(claim or self.claim).metadata(),
            ("quorate-path", encoded(self.path)),
            ("quorate-primary-address", encoded(address or self.primary.address)),
            ("quorate-request-id", uuid.uuid4().hex),
            *([("quorate-primary-log", encoded(self.primary_log))] if self.primary_log else []),
            *self.more,
        ]

    def put(
        self,
        key: str,
        data: bytes,
        *,
        at: Server | None = None,
        replicas: Iterable[Node] | None = None,
        copies: int = 2,
        claim: Claim | None = None,
        timeout: float | None = 10,
        once: bool = False,
    ) -> Answer:
        """Writes a blob as a router does: at the primary, which forwards it to the other servers, or to `replicas`.

        Without `once` a write is repeated for a while if the node is not ready for it and says that it had no effect.
        """
        at = at or self._primary_server()
        metadata = self.write_metadata(at, replicas, copies, claim)
        until = time.monotonic() + REPEATED_FOR
        while True:
            answer = at.call(BLOBS + "Put", blobs_pb2.Blob(key=key, data=data), metadata, timeout)
            is_refused = answer.code is grpc.StatusCode.UNAVAILABLE and answer.info.get("refused_by") == at.name
            if once or not is_refused or time.monotonic() > until:
                return answer
            time.sleep(0.02)

    def _primary_server(self) -> Server:
        return next(server for server in self.cluster.servers if server.name == self.claim.primary)

    def write_metadata(self, at: Server, replicas: Iterable[Node] | None, copies: int, claim: Claim | None = None) -> Metadata:
        others = [server for server in self.cluster.servers if server is not at] if replicas is None else replicas
        listed = ",".join(f"{encoded(node.name)}={encoded(node.address)}" for node in others)
        return [*self.metadata(claim, at.address), ("quorate-replicas", listed), ("quorate-copies", str(copies))]

    def reconcile(self, *, at: Server | None = None, replicas: Iterable[Node] | None = None, copies: int = 2) -> Answer:
        at = at or self._primary_server()
        return at.call(NODE + "Reconcile", node_pb2.ReconcileRequest(), self.write_metadata(at, replicas, copies))

    def forward(self, key: str, data: bytes, *, at: Server, after: str, version: str, timeout: float = 10) -> Answer:
        """Writes a blob at a replica, as its primary does."""
        metadata = [*self.metadata(), ("quorate-after", after), ("quorate-version", version)]
        return at.call(BLOBS + "Put", blobs_pb2.Blob(key=key, data=data), metadata, timeout)

    def get(self, key: str, at: Server, claim: Claim | None = None) -> Answer:
        return at.call(BLOBS + "Get", blobs_pb2.GetRequest(key=key), self.metadata(claim))

    def list_blobs(self, at: Server, claim: Claim | None = None) -> Answer:
        return at.call(BLOBS + "List", blobs_pb2.ListRequest(), self.metadata(claim))

    def catch_up(self, at: Server, source: Node | None = None, claim: Claim | None = None, timeout: float = 10) -> Answer:
        """Has the replica copied from the primary, or from `source`."""
        source = source or self.primary
        request = node_pb2.CatchUpRequest(
            repository=node_pb2.Repository(virtual_storage="default", path=self.path),
            source=node_pb2.Source(storage=source.name, target=source.address),
        )
        return at.call(NODE + "CatchUp", request, self.metadata(claim), timeout)

    def remove(self, at: Server) -> Answer:
        repository = node_pb2.Repository(virtual_storage="default", path=self.path)
        return at.call(NODE + "Remove", node_pb2.RemoveRequest(repository=repository), self.metadata())

    def version(self, at: Server) -> Answer:
        return at.call(NODE + "Version", node_pb2.VersionRequest(), self.metadata())

    def announce(self, at: Server, claim: Claim | None = None) -> Answer:
        return at.call(FENCE + "Announce", fence_pb2.AnnounceRequest(), self.metadata(claim))

    def hold(self, at: Server, for_ms: int = 0, writes_for_ms: int | None = None, drain: bool = False) -> Answer:
        request = fence_pb2.HoldRequest(for_ms=for_ms, writes_for_ms=writes_for_ms, drain=drain)
        return at.call(FENCE + "Hold", request, self.metadata())

    def contents(self, at: Server) -> dict[str, bytes]:
        """What this node itself has. It is asked as the primary of a new epoch, so call `elect` afterwards."""
        claim = self.cluster.claim(self.number, at)
        return blobs(self.list_blobs(at, claim).ok())

    def becomes_equal(self, at: Server, expected: dict[str, bytes]) -> None:
        """Waits until a replica answers reads, which must be with these blobs."""
        answers: list[Answer] = []

        def answers_reads() -> bool:
            answers.append(self.list_blobs(at))
            return answers[-1].is_ok

        eventually(answers_reads, f"{at.name} answers reads")
        check_equal(at.name, blobs(answers[-1]), expected)


def blobs(answer: Answer) -> dict[str, bytes]:
    """The blobs in the answer of List."""
    listed = [blobs_pb2.Blob.FromString(reply) for reply in answer.replies]
    return {blob.key: blob.data for blob in listed}


def check_equal(name: str, found: dict[str, bytes], expected: dict[str, bytes]) -> None:
    different = sorted(key for key in found.keys() | expected.keys() if found.get(key) != expected.get(key))
    shown = [f"{key}: {found.get(key)!r:.60}, not {expected.get(key)!r:.60}" for key in different[:5]]
    check(not different, f"{name} has other data than expected, {len(different)} blobs differ: {'; '.join(shown)}")
