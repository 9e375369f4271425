"""Copies of repositories from other nodes, for supervisors, for primaries, and before reads."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager
from threading import Event

import grpc

from .generated.node_pb2 import (
    CatchUpReply,
    CatchUpRequest,
    ReconcileReply,
    ReconcileRequest,
    RemoveReply,
    RemoveRequest,
    VersionReply,
    VersionRequest,
)
from .generated.node_pb2_grpc import NodeServicer, NodeStub
from .metadata import CallMetadata, Claim, Peer, Repository
from .peers import Connections, describe
from .refusal import Refusal, unavailable
from .replicas import Copy, Replica, Replicas, held
from .store import Store
from .writes import Writes

CatchUp = Callable[[Repository, grpc.Channel], None]
Remove = Callable[[Repository], None]

# How often the data is copied while its source is written to.
ROUNDS = 3
# A source that has not responded to a ping for so long is silent. A copy has no deadline.
SILENT_AFTER = 10.0
# How long the source may take to name its version. It waits for a write in progress.
VERSION_WITHIN = 10.0
# How often a call that waits for a copy looks whether its caller has given up.
WAIT = 1.0
# After a failed copy a read starts the next one so many seconds later.
PAUSE = 0.2

log = logging.getLogger("quorate_node")


class Copies(NodeServicer):
    """Has the service's functions copy and remove data."""

    def __init__(
        self,
        name: str,
        store: Store,
        replicas: Replicas,
        connections: Connections,
        writes: Writes,
        catch_up: CatchUp,
        remove: Remove,
    ) -> None:
        self._name, self._store, self._replicas, self._connections = name, store, replicas, connections
        self._writes, self._catch_up, self._remove = writes, catch_up, remove
        self._read_threads = ThreadPoolExecutor(8, "quorate-read-copy")
        self._is_closed = False

    def close(self) -> None:
        """End copies in progress. They leave the old data, and the next one begins anew."""
        self._is_closed = True
        self._replicas.cancel_copies()
        self._read_threads.shutdown(cancel_futures=True)

    def CatchUp(self, request: CatchUpRequest, context: grpc.ServicerContext) -> CatchUpReply:
        """Make the data equal to the source's."""
        call = CallMetadata(context.invocation_metadata())
        claim = call.claim()
        if claim.primary == self._name:
            context.abort(
                grpc.StatusCode.FAILED_PRECONDITION, f"{self._name} is the primary: it catches up with no node"
            )
        source = Peer(request.source.storage, request.source.target)
        if not source.target or source.storage == self._name:
            text = f"`source` is {source.storage!r} at {source.target!r}, but must be another node with its address"
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, text)
        if request.source.tls and not self._connections.are_secure:
            text = f"the source {source.storage} expects TLS, but {self._name} has no credentials for other nodes"
            context.abort(grpc.StatusCode.FAILED_PRECONDITION, text)
        path = request.repository.path or call.text("quorate-path")
        self._catch_up_once(call, Repository(claim.repository, path), source, context.is_active)
        return CatchUpReply()

    def Remove(self, request: RemoveRequest, context: grpc.ServicerContext) -> RemoveReply:
        """Remove the data."""
        call = CallMetadata(context.invocation_metadata())
        claim = call.claim()
        if claim.primary == self._name:
            context.abort(grpc.StatusCode.FAILED_PRECONDITION, f"{self._name} is the primary: its data is not removed")
        replica = self._replicas.of(claim.repository)
        with held(replica.data_lock, "the write before"):
            self._store.check(claim)
            replica.refuse_while_copying(claim.epoch)
            if replica.copy:
                # It may find that this data is equal to the source's, and must be right when it says so.
                raise unavailable("HELD", f"{self._name} compares repository {claim.repository} with another node")
            self._replicas.begin_change(replica)
            replica.version, replica.caught_up_under = "", None
            self._remove(Repository(claim.repository, request.repository.path or call.text("quorate-path")))
        return RemoveReply()

    def Version(self, request: VersionRequest, context: grpc.ServicerContext) -> VersionReply:
        """Name the state of the data. Waits for a write that is being applied."""
        claim = CallMetadata(context.invocation_metadata()).claim()
        replica = self._replicas.of(claim.repository)
        with held(replica.data_lock, "the write before"):
            self._store.check(claim)
            replica.refuse_while_copying(claim.epoch)
            return VersionReply(version=replica.named_version())

    def Reconcile(self, request: ReconcileRequest, context: grpc.ServicerContext) -> ReconcileReply:
        """Make the replicas equal to this node, their primary."""
        self._writes.reconcile(context)
        return ReconcileReply()

    def is_current(self, claim: Claim) -> bool:
        """Whether this node has all writes that count under the claim's epoch, and no others."""
        return claim.primary == self._name or self._replicas.of(claim.repository).caught_up_under == claim.epoch

    def check_read(self, claim: Claim, call: CallMetadata) -> None:
        """Refuse a read until this node has caught up, and let it catch up meanwhile."""
        if self.is_current(claim):
            return
        target, replica = call.text("quorate-primary-address"), self._replicas.of(claim.repository)
        if target and replica.next_copy <= time.monotonic():
            replica.next_copy = float("inf")
            repository = Repository(claim.repository, call.text("quorate-path"))
            self._read_threads.submit(self._catch_up_alone, call, repository, Peer(claim.primary, target))
        text = f"{self._name} has yet to catch up with {claim.primary}, the primary of epoch {claim.epoch}"
        raise unavailable("NOT_CAUGHT_UP", text)

    def _catch_up_alone(self, call: CallMetadata, repository: Repository, source: Peer) -> None:
        pause = PAUSE
        try:
            self._catch_up_once(call, repository, source, lambda: True)
            pause = 0
        except Refusal as refusal:
            log.info("%s did not catch up with %s: %s", repository, source, refusal)
        except Exception:
            log.exception("%s did not catch up with %s", repository, source)
        finally:
            self._replicas.of(repository.id).next_copy = time.monotonic() + pause

    def _catch_up_once(
        self, call: CallMetadata, repository: Repository, source: Peer, is_wanted: Callable[[], bool]
    ) -> None:
        """Copy the data, or wait for another call that does it."""
        claim, replica, called = call.claim(), self._replicas.of(repository.id), time.monotonic()
        while True:
            with held(replica.data_lock, "the write before"):
                self._store.check(claim)
                if self._is_closed:
                    raise unavailable("HELD", f"{self._name} is stopping")
                copy = replica.copy
                if not copy:
                    copy = replica.copy = Copy(claim.epoch)
                    break
            if copy.epoch < claim.epoch:
                copy.cancel()
            while not wait([copy.done], WAIT).done:
                if not is_wanted():
                    raise unavailable("NOT_CAUGHT_UP", f"the copy of {repository} goes on without its caller")
            if copy.epoch == claim.epoch:
                copy.done.result()
                # An earlier one may lack the last writes before this call. Then comparing the versions shows it.
                if copy.began >= called:
                    return
        failed: Exception | None = None
        try:
            self._copy(call, repository, source, replica, copy)
        except Exception as error:
            failed = error
            if copy.cancelled_because:
                failed = unavailable("NOT_CAUGHT_UP", f"the copy of {repository} was ended: {copy.cancelled_because}")
            elif isinstance(error, grpc.RpcError):
                text = f"the copy of {repository} from {source.storage} at {source.target} failed: {describe(error)}"
                failed = unavailable("NOT_CAUGHT_UP", text)
        with replica.data_lock:
            replica.copy, replica.is_copying = None, False
        if failed:
            copy.done.set_exception(failed)
            raise failed
        copy.done.set_result(None)

    @contextmanager
    def _connected(
        self, call: CallMetadata, repository: Repository, source: Peer, copy: Copy
    ) -> Iterator[grpc.Channel]:
        """A connection for one copy. It is closed if the copy is cancelled, or the source is silent."""
        metadata = (*call.for_copy(call.claim(), repository.path), ("quorate-call", "read"))
        done, silent = Event(), f"its source {source.storage} at {source.target} is silent"
        with self._connections.dial(source.target) as channel:
            copy.source = channel
            if copy.cancelled_because:
                channel.close()
            self._connections.watch(source.target, call, SILENT_AFTER, done, lambda: copy.cancel(silent))
            try:
                yield self._connections.task(channel, call, metadata)
            finally:
                done.set()

    def _copy(self, call: CallMetadata, repository: Repository, source: Peer, replica: Replica, copy: Copy) -> None:
        claim = call.claim()
        with self._connected(call, repository, source, copy) as channel:
            node = NodeStub(channel)
            before = replica.version
            wanted = node.Version(VersionRequest(), timeout=VERSION_WITHIN).version
            # A write may have been applied here meanwhile, too. Two replicas can share a write that the new primary
            # lacks, so only the primary's version proves that this one has all writes.
            if source.storage != claim.primary or wanted not in (before, replica.version):
                with held(replica.data_lock, "the write before"):
                    self._store.check(claim)
                    self._replicas.begin_change(replica)
                    replica.is_copying, replica.version = True, ""
                for _ in range(ROUNDS):
                    self._catch_up(repository, channel)
                    self._store.check(claim)
                    version = node.Version(VersionRequest(), timeout=VERSION_WITHIN).version
                    if version == wanted:
                        replica.version = version
                        break
                    wanted = version
            with replica.data_lock:
                self._store.check(claim)
                replica.caught_up_under, replica.is_copying = claim.epoch, False
