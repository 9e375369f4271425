"""How a primary forwards a write to the other replicas, and how long it waits for them."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, Future, wait
from threading import Event
from typing import NamedTuple

import grpc

from .channels import TaskChannel
from .metadata import Metadata, Peer, encoded
from .others import OtherReplicas
from .peers import PING_INTERVAL, Outcome
from .replicas import Others

Forward = Callable[[grpc.Channel], object]

# How much longer than the primary a replica may take, if the write does not need it.
GRACE = 0.5
# How long a write waits for the replicas that it needs if its client has no deadline.
WITHOUT_DEADLINE = 300.0
# A replica that has not responded to a ping for so long is silent.
SILENT_AFTER = 1.5
# grpcio reports no deadline as 2**63 seconds. The longest that a client can send is below 2**39.
NO_DEADLINE_ABOVE = 2.0**40


class Applied(NamedTuple):
    """A write that the primary has applied."""

    before: str
    version: str
    began: float
    """When the primary began to apply it."""


class _Call(NamedTuple):
    peer: Peer
    channel: TaskChannel
    outcome: Future[Outcome]


class Forwarding:
    """The calls to the replicas for one write. The caller has the write lock."""

    def __init__(
        self, replicas: OtherReplicas, others: Others, write: Applied, forward: Forward, client: Metadata
    ) -> None:
        self._replicas, self._others, self._write, self._forward = replicas, others, write, forward
        keys = {key: replicas.call.text(key) for key in ("quorate-path", "quorate-request-id")}
        keys |= {"quorate-call": "write", "quorate-after": write.before, "quorate-version": write.version}
        self._metadata = (*replicas.claim.pairs(), *encoded(keys), *client)

    def run(self, time_remaining: float | None, stopping: Event) -> list[str]:
        """Forward the write to all at once. Returns the storages that have applied it."""
        now = time.monotonic()
        has_deadline = time_remaining is not None and time_remaining < NO_DEADLINE_ABOVE
        client_deadline = now + (time_remaining or 0) if has_deadline else math.inf
        deadline = max(client_deadline if has_deadline else now + WITHOUT_DEADLINE, now + self._grace())
        calls = []
        for peer in self._replicas.peers:
            if peer.storage not in self._others.lagging:
                calls.append(self._start(peer, deadline))
            elif peer.storage not in self._others.unawaited:
                self._detach(self._start(peer, now + self._grace()))
        self._wait(calls, deadline, client_deadline, stopping)
        outcomes = [call.outcome.result() if call.outcome.done() else None for call in calls]
        is_hopeless = 1 + outcomes.count(Outcome.OK) + outcomes.count(None) < self._replicas.copies
        for call, outcome in zip(calls, outcomes, strict=True):
            if outcome in (None, Outcome.TIMED_OUT):
                self._others.lagging.add(call.peer.storage)
            if outcome is None:
                self._detach(call)
                # A healthy replica keeps its grace if others have ended the wait: else it would have to be copied.
                self._cancel(call, self._grace() if is_hopeless else 0)
        return [call.peer.storage for call, outcome in zip(calls, outcomes, strict=True) if outcome is Outcome.OK]

    def _grace(self) -> float:
        return GRACE + time.monotonic() - self._write.began

    def _wait(self, calls: list[_Call], until: float, client_deadline: float, stopping: Event) -> None:
        """Wait until all calls have ended, too few are left, or the time is up."""
        pending = {call.outcome: call for call in calls}
        missing, has_enough = self._replicas.copies - 1, False
        ping_at = time.monotonic() + PING_INTERVAL
        while pending and len(pending) >= missing and (now := time.monotonic()) < until:
            if not has_enough and (missing <= 0 or stopping.is_set()):
                has_enough = True
                # The other half is for the response and its acknowledgement, unless the client has given up.
                half = (client_deadline - now) / 2 if now < client_deadline else math.inf
                until = min(until, now + self._grace(), now + half)
            if now >= ping_at:
                ping_at = math.inf
                for call in pending.values():
                    self._cancel_if_silent(call)
            for outcome in wait(pending, min(until - now, ping_at - now, PING_INTERVAL), FIRST_COMPLETED).done:
                del pending[outcome]
                missing -= outcome.result() is Outcome.OK

    def _start(self, peer: Peer, deadline: float) -> _Call:
        connections, served = self._replicas.connections, self._replicas.call
        connection = connections.acquire(peer.target)
        channel = connections.task(connection.channel, served, self._metadata, deadline)

        def call() -> Outcome:
            try:
                outcome = connections.call(peer, connection, served, lambda: self._forward(channel))
            finally:
                connections.release(connection)
            if outcome is Outcome.OK:
                self._others.versions[peer.storage] = self._write.version
            return outcome

        return _Call(peer, channel, self._replicas.threads.submit(call))

    def _detach(self, call: _Call) -> None:
        """Let a call to a lagging replica go on without the write. A response ends the lag."""
        others, storage = self._others, call.peer.storage

        def ended(outcome: Future[Outcome]) -> None:
            if outcome.result().has_responded:
                others.lagging.discard(storage)
            others.unawaited.discard(storage)

        others.unawaited.add(storage)
        call.outcome.add_done_callback(ended)

    def _cancel(self, call: _Call, after: float) -> None:
        def cancel() -> None:
            wait([call.outcome], after)
            call.channel.cancel()

        if after:
            self._replicas.threads.submit(cancel)
        else:
            call.channel.cancel()

    def _cancel_if_silent(self, call: _Call) -> None:
        done = Event()
        call.outcome.add_done_callback(lambda _: done.set())
        self._replicas.connections.watch(call.peer.target, self._replicas.call, SILENT_AFTER, done, call.channel.cancel)
