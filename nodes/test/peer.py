"""A node whose answers the test decides: a replica, or the source of a copy."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from typing import Any
from urllib.parse import unquote

import grpc

from api.blobs_pb2 import Blob, GetRequest, PutReply
from api.fence_pb2 import AnnounceReply, ReportReply
from api.node_pb2 import CatchUpReply, VersionReply
from api.standard_pb2 import Detail, ErrorInfo, Status
from calls import BLOBS, FENCE, NODE, check
from servers import free_port

# Called with the context of a call before it is answered.
Hook = Callable[[Any], None]


@dataclass(frozen=True)
class Received:
    """A call that arrived."""

    method: str
    request: bytes
    metadata: dict[str, str]
    time_left: float
    """Centuries if the call has no deadline."""
    at: float
    pairs: list[tuple[str, str | bytes]]
    """All metadata, as it was sent."""
    connection: str

    def values(self, key: str) -> list[str | bytes]:
        return [value for each, value in self.pairs if each == key]


class Peer:
    """Answers like a node that has applied each write. `before` changes that for one method."""

    def __init__(self, name: str) -> None:
        self.name, self.address = name, f"127.0.0.1:{free_port()}"
        self.blobs: dict[str, bytes] = {}
        self.version: Callable[[], str] = lambda: "version-1"
        self.before: dict[str, Hook] = {}
        self.calls: list[Received] = []
        # The number of hanging calls that were cancelled or have timed out.
        self.abandoned = 0
        self._server: Any = None
        self.start()

    def start(self) -> None:
        self._server = grpc.server(ThreadPoolExecutor(32), options=[("grpc.so_reuseport", 0)])
        methods: dict[str, dict[str, Callable[[bytes], Iterator[bytes]]]] = {
            BLOBS: {"Put": self._put, "Get": self._get, "List": self._list},
            FENCE: {"Announce": self._announce, "Report": self._report},
            NODE: {"CatchUp": self._catch_up, "Version": self._version},
        }
        for service, functions in methods.items():
            # On the wire a single answer is a stream with one message.
            handlers: Any = {
                name: grpc.unary_stream_rpc_method_handler(partial(self._answer, name, function))
                for name, function in functions.items()
            }
            handler = grpc.method_handlers_generic_handler(service.strip("/"), handlers)
            self._server.add_generic_rpc_handlers((handler,))
        check(self._server.add_insecure_port(self.address) != 0, f"{self.address} is in use")
        self._server.start()

    def stop(self) -> None:
        """Cuts all connections, as the death of the node does."""
        self._server.stop(0).wait()

    def hang(self, *methods: str) -> None:
        """Calls of these methods get no response."""

        def until_cancelled(context: Any) -> None:
            ended = threading.Event()
            if context.add_callback(ended.set):
                ended.wait(60)
            self.abandoned += 1
            context.abort(grpc.StatusCode.CANCELLED, "the caller is gone")

        self.before |= dict.fromkeys(methods, until_cancelled)

    def received(self, method: str) -> list[Received]:
        return [call for call in self.calls if call.method == method]

    def _answer(self, name: str, function: Callable[[bytes], Iterator[bytes]], request: bytes, context: Any) -> Iterator[bytes]:
        metadata = {key: unquote(value) for key, value in context.invocation_metadata() if isinstance(value, str)}
        pairs = [(key, value) for key, value in context.invocation_metadata()]
        self.calls.append(Received(name, request, metadata, context.time_remaining(), time.monotonic(), pairs, context.peer()))
        if hook := self.before.get(name):
            hook(context)
        yield from function(request)

    def _put(self, request: bytes) -> Iterator[bytes]:
        blob = Blob.FromString(request)
        self.blobs[blob.key] = blob.data
        yield PutReply().SerializeToString()

    def _get(self, request: bytes) -> Iterator[bytes]:
        key = GetRequest.FromString(request).key
        yield Blob(key=key, data=self.blobs[key]).SerializeToString()

    def _list(self, _: bytes) -> Iterator[bytes]:
        for key, data in sorted(self.blobs.items()):
            yield Blob(key=key, data=data).SerializeToString()

    def _announce(self, _: bytes) -> Iterator[bytes]:
        yield AnnounceReply().SerializeToString()

    def _report(self, _: bytes) -> Iterator[bytes]:
        yield ReportReply().SerializeToString()

    def _catch_up(self, _: bytes) -> Iterator[bytes]:
        yield CatchUpReply().SerializeToString()

    def _version(self, _: bytes) -> Iterator[bytes]:
        yield VersionReply(version=self.version()).SerializeToString()


def delay(seconds: float) -> Hook:
    """Answers that much later."""
    return lambda _: time.sleep(seconds)


def until(event: threading.Event, at_most: float = 20) -> Hook:
    """Answers when the event is set."""
    return lambda _: check(event.wait(at_most), "the test did not let a scripted node answer")


def refusal(code: grpc.StatusCode, reason: str, by: str) -> Hook:
    """Refuses the call as a node library does."""
    info = ErrorInfo(reason=reason, domain="quorate", metadata={"refused_by": by})
    detail = Detail(type_url="type.googleapis.com/google.rpc.ErrorInfo", value=info.SerializeToString())
    status = Status(code=code.value[0], message=reason, details=[detail]).SerializeToString()

    def refuse(context: Any) -> None:
        context.set_trailing_metadata((("grpc-status-details-bin", status),))
        context.abort(code, reason)

    return refuse
