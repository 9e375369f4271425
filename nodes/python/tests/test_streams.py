"""A request stream that broke off never looks complete. `STREAM_ROUNDS=5000 pytest` searches longer for the race."""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from queue import Queue
from threading import Event
from typing import Any

import grpc
import http2
import pytest
from blobs_pb2 import Blob, PutReply
from cluster import Extended, Server, Start, claim, eventually, to

from quorate_node import Repository
from quorate_node.generated.node_pb2 import VersionRequest
from quorate_node.generated.node_pb2_grpc import NodeStub
from quorate_node.metadata import Pairs

ROUNDS = int(os.environ.get("STREAM_ROUNDS", "40"))
PART = Blob(key="a", data=b"part").SerializeToString()
OF = claim(1, "g1")


class Uploads(Extended):
    """Stores the parts of an upload as one blob, and reports each part and how each call ended."""

    def __init__(self, name: str, folder: Path) -> None:
        super().__init__(name, folder)
        self.events: Queue[str] = Queue()
        self.before_part: Callable[[], object] = lambda: None

    def add_to(self, server: grpc.Server) -> None:
        def handler(function: Callable[[Iterator[Blob], grpc.ServicerContext], PutReply]) -> Any:
            def reported(requests: Iterator[Blob], context: grpc.ServicerContext) -> PutReply:
                try:
                    reply = function(requests, context)
                except Exception:
                    self.events.put("failed")
                    raise
                self.events.put("stored")
                return reply

            return grpc.stream_unary_rpc_method_handler(reported, Blob.FromString, PutReply.SerializeToString)

        methods = {each.__name__: handler(each) for each in (self.Upload, self.Careless, self.CarelessInside)}
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("t.Uploads", methods)])

    def receive(self, requests: Iterator[Blob], parts: list[Blob]) -> None:
        for part in requests:
            parts.append(part)
            self.events.put("part")
            self.before_part()

    def join(self, repository: Repository, parts: list[Blob]) -> PutReply:
        return self.store(repository, Blob(key=parts[0].key, data=b"".join(part.data for part in parts)))

    def write(self, context: grpc.ServicerContext, parts: list[Blob]) -> PutReply:
        return self.node.write(context, lambda of: self.join(of, parts), lambda replica: upload(replica)(iter(parts)))

    def Upload(self, requests: Iterator[Blob], context: grpc.ServicerContext) -> PutReply:
        parts: list[Blob] = []
        self.receive(requests, parts)
        return self.write(context, parts)

    def Careless(self, requests: Iterator[Blob], context: grpc.ServicerContext) -> PutReply:
        parts: list[Blob] = []
        with suppress(grpc.RpcError):
            self.receive(requests, parts)
        return self.write(context, parts)

    def CarelessInside(self, requests: Iterator[Blob], context: grpc.ServicerContext) -> PutReply:
        parts: list[Blob] = []

        def apply(repository: Repository) -> PutReply:
            with suppress(grpc.RpcError):
                self.receive(requests, parts)
            return self.join(repository, parts)

        return self.node.write(context, apply, lambda replica: upload(replica)(iter(parts)))


def upload(channel: grpc.Channel) -> Any:
    return channel.stream_unary("/t.Uploads/Upload", Blob.SerializeToString, PutReply.FromString)


def uploads(server: Server) -> Uploads:
    assert isinstance(server.blobs, Uploads)
    return server.blobs


def version(server: Server) -> str:
    return NodeStub(server.channel).Version(VersionRequest(), metadata=OF.pairs(), timeout=10).version


def reset_connection(call: http2.Call) -> None:
    call.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    call.socket.close()


def end_of(server: Server, method: str, metadata: Pairs, end: Callable[[http2.Call], object]) -> str:
    """Send one part, then end the stream in some way. Returns how the service ended the call."""
    events = uploads(server).events
    call = http2.Call(server.address, f"/t.Uploads/{method}", OF.pairs() + metadata)
    with closing(call.socket):
        call.send(PART)
        assert events.get(timeout=10) == "part"
        end(call)
        return events.get(timeout=10)


BREAKS: dict[str, Callable[[http2.Call], object]] = {
    "RST_STREAM with NO_ERROR": lambda call: call.reset(0),
    "RST_STREAM with CANCEL": lambda call: call.reset(8),
    "RST_STREAM with REFUSED_STREAM": lambda call: call.reset(7),
    "RST_STREAM with an unknown code": lambda call: call.reset(4711),
    "FIN": lambda call: call.socket.shutdown(socket.SHUT_WR),
    "TCP reset": reset_connection,
    "invalid frame": lambda call: call.frame(http2.RST_STREAM, 0, b""),
}


@pytest.mark.parametrize("how", BREAKS)
@pytest.mark.parametrize("name", ["g1", "g2"], ids=["primary", "replica"])
def test_a_stream_that_broke_off_is_not_applied(start: Start, name: str, how: str) -> None:
    server = start(name, Uploads)
    before = version(server)
    metadata = () if name == "g1" else (("quorate-after", before), ("quorate-version", "next"))
    for _ in range(ROUNDS):
        assert end_of(server, "Upload", metadata, BREAKS[how]) == "failed"
    assert version(server) == before
    assert end_of(server, "Upload", metadata, lambda call: call.frame(http2.DATA, http2.END_STREAM, b"")) == "stored"


def test_a_stream_whose_deadline_passes_is_not_applied(start: Start) -> None:
    g1 = start("g1", Uploads)
    before = version(g1)
    for _ in range(max(ROUNDS // 10, 1)):
        assert end_of(g1, "Upload", (("grpc-timeout", "500m"),), lambda _: None) == "failed"
    assert version(g1) == before


def test_a_stream_with_a_message_that_cannot_be_parsed_is_not_applied(start: Start) -> None:
    g1 = start("g1", Uploads)
    assert end_of(g1, "Upload", (), lambda call: call.send(b"\xff", http2.END_STREAM)) == "failed"
    assert g1.keys(OF) == []


def test_a_service_that_ignores_the_broken_stream_cannot_write(start: Start) -> None:
    g1 = start("g1", Uploads)
    assert end_of(g1, "Careless", (), lambda call: call.reset(8)) == "failed"
    assert g1.keys(OF) == []


def test_a_function_that_ignores_the_broken_stream_leaves_no_version(start: Start) -> None:
    g2 = start("g2", Uploads)
    before = version(g2)
    metadata = (("quorate-after", before), ("quorate-version", "next"))
    assert end_of(g2, "CarelessInside", metadata, lambda call: call.reset(8)) == "failed"
    assert version(g2) not in (before, "next")


def test_a_replica_whose_stream_the_primary_cancels_applies_nothing(start: Start) -> None:
    g1, g2 = start("g1", Uploads), start("g2", Uploads)
    g1.put(OF, "first", to(g1, g2, copies=2))
    go_on = Event()
    uploads(g2).before_part = lambda: go_on.wait(20)
    # More than the flow-control windows hold.
    parts = [Blob(key="a", data=bytes(1_000_000))] * 40
    _, call = upload(g1.channel).with_call(iter(parts), metadata=OF.pairs() + to(g1, g2, copies=1), timeout=30)
    go_on.set()
    assert dict(call.trailing_metadata())["quorate-applied"] == "g1"
    eventually(lambda: {"failed", "stored"} & set(uploads(g2).events.queue))
    assert g2.keys(OF) == ["first"]


def test_a_whole_stream_reaches_the_replicas(start: Start) -> None:
    g1, g2 = start("g1", Uploads), start("g2", Uploads)
    parts = [Blob(key="a", data=bytes([number]) * 100_000) for number in range(200)]
    _, call = upload(g1.channel).with_call(iter(parts), metadata=OF.pairs() + to(g1, g2, copies=2), timeout=60)
    assert dict(call.trailing_metadata())["quorate-applied"] == "g1,g2"
    (blob,) = g2.blobs.read(Repository(OF.repository, ""))
    assert blob.data == b"".join(part.data for part in parts)
