"""Writes on the primary and on the replicas."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from threading import BoundedSemaphore, Event
from typing import Any, TypeVar, cast
from urllib.parse import quote

import grpc

from .forwarding import Applied, Forward, Forwarding
from .holds import Holds
from .metadata import CallMetadata, Claim, Repository, invalid
from .others import OtherReplicas
from .peers import Connections
from .refusal import Refusal, precondition, unavailable
from .replicas import Replica, Replicas, held, new_version
from .store import Store
from .streams import check_unbroken

Reply = TypeVar("Reply")
Apply = Callable[[Repository], Reply]
# Number of threads for writes beyond the queues of their repositories, which all busy ones share.
OVERFLOW_MAX = 128


class AlreadyApplied(Exception):
    """This replica has the write already, from a copy. The primary needs no reply."""


class Failed(Exception):
    """The service's function has set an error status and returned, instead of ending the call with an exception."""

    def __init__(self, reply: object) -> None:
        self.reply = reply


class Writes:
    """Applies writes in the same order on all replicas."""

    def __init__(self, name: str, store: Store, holds: Holds, replicas: Replicas, connections: Connections) -> None:
        self._name, self._store, self._holds = name, store, holds
        self._replicas, self._connections = replicas, connections
        # Enough for calls to seven replicas from each thread for writes, and for calls that go on without their write.
        self._calls = ThreadPoolExecutor(2048, "quorate-call")
        self._stopping = Event()
        self._overflow = BoundedSemaphore(OVERFLOW_MAX)

    def stop(self) -> None:
        """Let writes in progress wait for their replicas only for the grace."""
        self._stopping.set()

    def close(self) -> None:
        """Wait for the calls to other nodes. No write may be in progress."""
        self._calls.shutdown()

    def write(self, context: grpc.ServicerContext, apply: Apply[Reply], forward: Forward) -> Reply:
        """Apply a write here and, on the primary, on the other replicas."""
        check_unbroken(context)
        call = CallMetadata(context.invocation_metadata())
        claim = call.claim()
        repository = Repository(claim.repository, call.text("quorate-path"))
        replica = self._replicas.of(claim.repository)
        try:
            if call.text("quorate-version"):
                return self._write_on_replica(context, claim, call, replica, lambda: apply(repository))
            others = self._other_replicas(context, claim, call)
            return self._write_on_primary(context, others, replica, lambda: apply(repository), forward)
        except Failed as failed:
            return cast("Reply", failed.reply)
        except Refusal as refusal:
            # The handler may have made another write before.
            refusal.had_effect |= any(key == "quorate-applied" for key, _ in context.trailing_metadata() or ())
            raise

    def reconcile(self, context: grpc.ServicerContext) -> None:
        """Make the replicas equal to this node, with a write that changes nothing."""
        call = CallMetadata(context.invocation_metadata())
        claim = call.claim()
        others, replica = self._other_replicas(context, claim, call), self._replicas.of(claim.repository)
        with self._in_order(claim, replica):
            caught_up = others.reconcile(replica)
            self._store.check(claim)
        self._name_applied(context, caught_up)

    def _other_replicas(self, context: grpc.ServicerContext, claim: Claim, call: CallMetadata) -> OtherReplicas:
        """The replicas of a write. Refuses the write unless this node may apply it as the primary."""
        if call.kind() == "read" or (call.text("quorate-primary-address") and not call.text("quorate-copies")):
            # The router would not have the database acknowledge it, so it could be lost.
            text = "the router takes this method for a read: add it to `writes` in the table `router`"
            context.abort(grpc.StatusCode.FAILED_PRECONDITION, text)
        if claim.primary != self._name:
            text = f"{self._name} takes no writes to repository {claim.repository}: {claim.primary} is its primary"
            raise precondition("NOT_PRIMARY", text)
        return OtherReplicas(claim, call, self._connections, self._calls)

    @contextmanager
    def _in_order(self, claim: Claim, replica: Replica) -> Iterator[None]:
        """Hold the write lock, and check the call again, because it has waited."""
        with replica.writing(self._overflow):
            self._store.check(claim)
            self._holds.check_running_write(claim)
            if self._stopping.is_set():
                raise unavailable("HELD", f"{self._name} is stopping")
            yield

    def _write_on_primary(
        self,
        context: grpc.ServicerContext,
        others: OtherReplicas,
        replica: Replica,
        apply: Callable[[], Reply],
        forward: Forward,
    ) -> Reply:
        claim = others.claim
        try:
            client = others.call.of_client() if others.peers else ()
        except ValueError as error:
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, str(error))
        with self._in_order(claim, replica):
            if not context.is_active():
                raise unavailable("HELD", "the caller has given up")
            others.prepare(replica)
            began = time.monotonic()
            with held(replica.data_lock, "the write before"):
                self._store.check(claim)
                replica.refuse_while_copying(claim.epoch)
                write = Applied(replica.named_version(), new_version(), began)
                reply = self._change(context, replica, write.version, apply)
            try:
                self._store.check(claim)
            except Refusal as refusal:
                refusal.had_effect = True
                raise
            forwarding = Forwarding(others, replica.others, write, forward, client)
            applied = forwarding.run(context.time_remaining(), self._stopping)
        self._name_applied(context, applied)
        return reply

    def _name_applied(self, context: grpc.ServicerContext, replicas: list[str]) -> None:
        applied = ",".join(map(quote, [self._name, *replicas]))
        context.set_trailing_metadata((*(context.trailing_metadata() or ()), ("quorate-applied", applied)))

    def _write_on_replica(
        self,
        context: grpc.ServicerContext,
        claim: Claim,
        call: CallMetadata,
        replica: Replica,
        apply: Callable[[], Reply],
    ) -> Reply:
        """Apply a forwarded write. Calls no other node, else two nodes could wait for each other."""
        after, version = call.text("quorate-after"), call.text("quorate-version")
        if not after:
            raise invalid("quorate-after", after, "the version before the write")
        if claim.primary == self._name:
            text = f"{self._name} got a write that it forwarded to another node: check the nodes' addresses"
            raise precondition("INVALID_METADATA", text, problem=text)
        with held(replica.data_lock, "the write before"):
            self._store.check(claim)
            if replica.version == version:
                replica.caught_up_under = claim.epoch
                raise AlreadyApplied
            if replica.is_copying or replica.version != after:
                text = f"{self._name} misses an earlier write to repository {claim.repository}"
                raise precondition("OUTDATED_REPLICA", text)
            reply = self._change(context, replica, version, apply)
            replica.caught_up_under = claim.epoch
            return reply

    def _change(
        self, context: grpc.ServicerContext, replica: Replica, version: str, apply: Callable[[], Reply]
    ) -> Reply:
        """Run the service's function, with the data lock. If it sets an error status, the data has not changed."""
        self._replicas.begin_change(replica)
        status = _status(context)
        try:
            reply = apply()
        except BaseException:
            # `context.abort` is a decision. After anything else the data may have changed.
            if _status(context) is status:
                replica.version = ""
            raise
        if _status(context) not in (status, grpc.StatusCode.OK):
            raise Failed(reply)
        # The function may have read the request stream itself, and caught the error at its end.
        try:
            check_unbroken(context)
        except Exception:
            replica.version = ""
            raise
        replica.version, replica.changed = version, time.monotonic()
        return reply


def _status(context: Any) -> object:
    """The status code that the service has set; None if it has set none."""
    return context.code()
