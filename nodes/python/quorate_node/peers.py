"""Connections to other nodes, and pings that notice silent ones."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from enum import Enum, auto
from threading import Event, Lock, Thread
from typing import Any

import grpc

from .channels import TaskChannel
from .generated.fence_pb2 import ReportRequest
from .generated.fence_pb2_grpc import FenceStub
from .metadata import CallMetadata, Metadata, Peer
from .tokens import TOKEN_KEY, Token

OPTIONS = (
    # A node that returns is reached within a second, with jitter. gRPC's own backoff grows to two minutes.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", 1000),
    ("grpc.max_reconnect_backoff_ms", 800),
    ("grpc.max_receive_message_length", -1),
    ("grpc.enable_http_proxy", 0),
    # Otherwise gRPC shares one connection among all channels to a node.
    ("grpc.use_local_subchannel_pool", 1),
)
# These set TCP_USER_TIMEOUT: a kept connection to an address that is gone ends after 2 s of unacknowledged data, also
# if the node responds to pings at its new one. Servers with default options would punish frequent HTTP/2 pings.
KEPT_OPTIONS = (("grpc.keepalive_time_ms", 24 * 3600 * 1000), ("grpc.keepalive_timeout_ms", 2000))
# Connections that were not used for so long are closed: their nodes have moved.
UNUSED_AFTER = 600.0
# Pause between two pings, and before the first.
PING_INTERVAL = 0.5
# Minimum timeout of a ping. After a stall of this process the other node must get a chance to respond.
PING_TIMEOUT_MIN = 0.25
# Minimum time between two checks of a kept connection, and the timeout of one.
CHECK_INTERVAL = 1.0
CHECK_WITHIN = 1.5

log = logging.getLogger("quorate_node")


class Outcome(Enum):
    """How a call to another node ended."""

    OK = auto()
    FAILED = auto()
    """The node responded with an error."""
    UNREACHABLE = auto()
    TIMED_OUT = auto()
    """Its deadline passed, or it was cancelled."""

    @classmethod
    def of(cls, call: Any) -> Outcome:
        """The outcome of a call that has ended, or of its `grpc.RpcError`."""
        code = call.code() if isinstance(call, grpc.Call) else grpc.StatusCode.UNKNOWN
        if code in (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED):
            return cls.TIMED_OUT
        # A refusal has details in its trailers, which gRPC's own UNAVAILABLE lacks.
        if code is grpc.StatusCode.UNAVAILABLE and not call.trailing_metadata():
            return cls.UNREACHABLE
        return cls.OK if code is grpc.StatusCode.OK else cls.FAILED

    @property
    def has_responded(self) -> bool:
        """Whether the node was heard from."""
        return self in (Outcome.OK, Outcome.FAILED)


class Connection:
    """The kept connection to one node, and a second one for pings, which must not queue behind data."""

    def __init__(self, target: str, channel: grpc.Channel, pings: grpc.Channel) -> None:
        self.target, self.channel, self.pings = target, channel, pings
        self.users = 0
        self.used = self.checked = time.monotonic()
        self.check: grpc.Future[Any] | None = None
        """The latest check. grpcio would cancel it without this reference."""
        self.heard = float("-inf")
        """When the node last responded to a ping."""


class Connections:
    """One connection for each node, kept open. With credentials all nodes are expected to have TLS."""

    def __init__(self, credentials: grpc.ChannelCredentials | None, token: Token | None) -> None:
        self._credentials, self._token = credentials, token
        self._lock = Lock()
        self._open: dict[str, Connection] = {}
        self._replaced: list[Connection] = []

    @property
    def are_secure(self) -> bool:
        """Whether nodes connect to each other with TLS."""
        return self._credentials is not None

    def dial(self, target: str, options: tuple[tuple[str, int], ...] = ()) -> grpc.Channel:
        """A new connection. Unlike a kept one it has no backoff from an earlier failure."""
        if self._credentials:
            return grpc.secure_channel(target, self._credentials, OPTIONS + options)
        return grpc.insecure_channel(target, OPTIONS + options)

    def task(
        self, channel: grpc.Channel, served: CallMetadata, metadata: Metadata, deadline: float | None = None
    ) -> TaskChannel:
        """A channel for calls on behalf of the call `served`. They are signed, or pass on the signature of `served`."""
        token, passed_on = self._token, served.pairs_of(TOKEN_KEY)
        return TaskChannel(channel, lambda: ((TOKEN_KEY, token.sign()),) if token else passed_on, metadata, deadline)

    def acquire(self, target: str) -> Connection:
        """The kept connection to a node, which is opened if there is none. It stays open until `release`."""
        with self._lock:
            if target not in self._open:
                self._open[target] = Connection(target, *(self.dial(target, KEPT_OPTIONS) for _ in range(2)))
            self._open[target].users += 1
            return self._open[target]

    def release(self, connection: Connection) -> None:
        """End the use of a connection."""
        with self._lock:
            connection.users -= 1
            connection.used = time.monotonic()

    @contextmanager
    def to(self, target: str) -> Iterator[Connection]:
        """Acquire the kept connection to a node, and release it."""
        connection = self.acquire(target)
        try:
            yield connection
        finally:
            self.release(connection)

    def call(self, peer: Peer, connection: Connection, served: CallMetadata, function: Callable[[], object]) -> Outcome:
        """Run a function that calls a node over its kept connection."""
        try:
            function()
            return Outcome.OK
        except grpc.FutureCancelledError:
            outcome = Outcome.TIMED_OUT
        except grpc.RpcError as error:
            log.info("%s at %s: %s", peer.storage, peer.target, describe(error))
            outcome = Outcome.of(error)
        except Exception:
            log.exception("the call to %s at %s failed", peer.storage, peer.target)
            return Outcome.FAILED
        if not outcome.has_responded:
            self._check(connection, served)
        return outcome

    def _check(self, connection: Connection, served: CallMetadata) -> None:
        """Replace a connection if the node does not respond over it.

        Most calls are cancelled before pings could find the node silent. And only a new channel resolves a name without
        backoff.
        """
        with self._lock:
            if time.monotonic() - connection.checked < CHECK_INTERVAL:
                return
            connection.checked = float("inf")

        def ended(check: grpc.Future[Any]) -> None:
            connection.checked = time.monotonic()
            if not Outcome.of(check).has_responded:
                self._replace(connection)

        report = FenceStub(self.task(connection.channel, served, ())).Report
        connection.check = report.future(ReportRequest(), timeout=CHECK_WITHIN)
        connection.check.add_done_callback(ended)

    def _replace(self, connection: Connection) -> None:
        """Let later calls open a new connection. Calls in progress go on."""
        with self._lock:
            if self._open.get(connection.target) is connection:
                self._replaced.append(self._open.pop(connection.target))

    def watch(
        self, target: str, served: CallMetadata, silent_after: float, done: Event, on_silent: Callable[[], None]
    ) -> None:
        """Ping a node in the background until `done` is set, or it has not responded for `silent_after` seconds."""

        def ping_until_done() -> None:
            heard = time.monotonic()
            while not done.is_set():
                with self.to(target) as connection:
                    self._ping(connection, served, max(heard + silent_after - time.monotonic(), PING_TIMEOUT_MIN))
                heard = max(heard, connection.heard)
                if time.monotonic() - heard >= silent_after:
                    self._replace(connection)
                    if not done.is_set():
                        on_silent()
                    return
                done.wait(PING_INTERVAL)

        Thread(target=ping_until_done, name="quorate-ping", daemon=True).start()

    def _ping(self, connection: Connection, served: CallMetadata, timeout: float) -> None:
        # All calls that wait for one node share the responses.
        if time.monotonic() - connection.heard < PING_INTERVAL:
            return
        # The channel is closed if the node stops meanwhile.
        with suppress(ValueError):
            ping = FenceStub(self.task(connection.pings, served, ())).Report.future(ReportRequest(), timeout=timeout)
            if Outcome.of(ping).has_responded:
                connection.heard = time.monotonic()

    def close_unused(self) -> None:
        """Close connections that were replaced, or not used for a long time, unless a call uses them."""
        with self._lock:
            for target, connection in list(self._open.items()):
                if not connection.users and time.monotonic() - connection.used >= UNUSED_AFTER:
                    self._replaced.append(self._open.pop(target))
            unused = [connection for connection in self._replaced if not connection.users]
            self._replaced = [connection for connection in self._replaced if connection.users]
        _close(unused)

    def close(self) -> None:
        """Close all connections."""
        with self._lock:
            connections = [*self._open.values(), *self._replaced]
            self._open, self._replaced = {}, []
        _close(connections)


def _close(connections: list[Connection]) -> None:
    """Call it without the lock: closing waits for the callbacks of calls."""
    for connection in connections:
        connection.channel.close()
        connection.pings.close()


def describe(error: grpc.RpcError) -> str:
    """The status of a failed call."""
    return f"{error.code().name}: {error.details()}" if isinstance(error, grpc.Call) else str(error)
