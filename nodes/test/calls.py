"""Calls to nodes, with the metadata that routers, supervisors and primaries send."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol, TypeVar
from urllib.parse import quote, unquote

import grpc

from api.standard_pb2 import ErrorInfo, Status

BLOBS = "/quorate.blobs.v1.Blobs/"
FENCE = "/quorate.fence.v1.Fence/"
NODE = "/quorate.node.v1.Node/"
HEALTH = "/grpc.health.v1.Health/"

Metadata = list[tuple[str, Any]]
Result = TypeVar("Result")

# A connection that has failed is tried again at once: a restarted server must not look slow.
CHANNEL_OPTIONS = [
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.min_reconnect_backoff_ms", 50),
    ("grpc.max_reconnect_backoff_ms", 200),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.enable_http_proxy", 0),
]


class Message(Protocol):
    """A message of protobuf."""

    def SerializeToString(self) -> bytes: ...  # noqa: N802


class Failed(Exception):  # noqa: N818
    """A case has failed: the text says what was expected and what happened."""


def check(condition: bool, problem: str) -> None:
    if not condition:
        raise Failed(problem)


def eventually(found: Callable[[], Result], what: str, within: float = 5, pause: float = 0.01) -> Result:
    """Waits until `found` returns something true."""
    until = time.monotonic() + within
    while not (result := found()):
        check(time.monotonic() < until, f"not within {within} s: {what}")
        time.sleep(pause)
    return result


def check_took(what: str, took: float, at_least: float, below: float) -> None:
    """A busy machine makes nothing quicker, so lower bounds are tight. Upper ones must be generous."""
    check(at_least - 0.02 <= took < below, f"{what}: expected {at_least} to {below} s, not {took:.2f} s")


def encoded(text: str) -> str:
    return quote(text, safe="/:=,[]")


@dataclass(frozen=True)
class Claim:
    """The epoch and the primary under which a call is made."""

    cluster: str
    repository: int
    epoch: str
    primary: str

    def metadata(self) -> Metadata:
        return [
            ("quorate-cluster", encoded(self.cluster)),
            ("quorate-repository", str(self.repository)),
            ("quorate-epoch", self.epoch),
            ("quorate-primary", encoded(self.primary)),
        ]


@dataclass(frozen=True)
class Answer:
    """How a call ended. `replies` has the messages that came before."""

    method: str
    code: grpc.StatusCode
    text: str = ""
    replies: list[bytes] = field(default_factory=list)
    reason: str = ""
    info: Mapping[str, str] = field(default_factory=dict)
    applied: frozenset[str] = frozenset()
    began: float = 0
    ended: float = 0

    @property
    def is_ok(self) -> bool:
        return self.code is grpc.StatusCode.OK

    @property
    def took(self) -> float:
        return self.ended - self.began

    def __str__(self) -> str:
        named = f", applied by {','.join(sorted(self.applied))}" if self.applied else ""
        info = f" {self.reason} {dict(self.info)}" if self.reason else ""
        return f"{self.method}: {self.code.name}{info} {self.text!r}{named}, after {self.took:.2f} s"

    def ok(self) -> Answer:
        check(self.is_ok, f"expected OK: {self}")
        return self

    def by(self, *storages: str) -> Answer:
        """Demands that exactly these storages applied the write."""
        expected = ",".join(sorted(storages))
        check(self.ok().applied == frozenset(storages), f"expected to be applied by {expected}: {self}")
        return self

    def refused(self, reason: str, by: str, code: grpc.StatusCode = grpc.StatusCode.FAILED_PRECONDITION) -> Answer:
        """Demands a refusal after which the router repeats the call."""
        is_expected = (self.code, self.reason, self.info.get("refused_by")) == (code, reason, by)
        check(is_expected, f"expected {code.name} {reason}, refused by {by}: {self}")
        return self


def call(
    channel: grpc.Channel, method: str, message: Message, metadata: Iterable[tuple[str, Any]] = (), timeout: float | None = 10
) -> Answer:
    """Makes a call and waits for its end. A single answer is read as a stream with one message: on the wire it is the same."""
    began = time.monotonic()
    send: Any = channel.unary_stream(method, request_serializer=None, response_deserializer=None)
    answer = send(message.SerializeToString(), metadata=tuple(metadata), timeout=timeout)
    replies: list[bytes] = []
    with contextlib.suppress(grpc.RpcError):  # The code says it.
        replies.extend(answer)
    trailers = [(key, value) for key, value in answer.trailing_metadata() or ()]
    reason, info = _error_info(trailers)
    # Some servers can only send leading metadata with a single answer.
    both = [*(answer.initial_metadata() or ()), *trailers]
    named = [value.decode() if isinstance(value, bytes) else value for key, value in both if key == "quorate-applied"]
    names = [unquote(name.strip()) for value in named for name in value.split(",")]
    check(len(names) == len(set(names)), f"{method} names a storage twice in quorate-applied: {named}")
    return Answer(
        method=method.rpartition("/")[2],
        code=answer.code(),
        text=answer.details() or "",
        replies=replies,
        reason=reason,
        info=info,
        applied=frozenset(names),
        began=began,
        ended=time.monotonic(),
    )


def _error_info(trailers: list[tuple[str, str | bytes]]) -> tuple[str, Mapping[str, str]]:
    for key, value in trailers:
        if key != "grpc-status-details-bin" or not isinstance(value, bytes):
            continue
        for detail in Status.FromString(value).details:
            if detail.type_url == "type.googleapis.com/google.rpc.ErrorInfo":
                info = ErrorInfo.FromString(detail.value)
                if info.domain == "quorate":
                    return info.reason, dict(info.metadata)
    return "", {}
