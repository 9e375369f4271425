"""Which calls pass without a claim or a token, and which need none of the server's threads."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from threading import Event
from typing import Any

import grpc
import pytest
from cluster import Extended, Server, Start, claim, eventually, refusal, to
from grpc_health.v1.health import HealthServicer
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
from grpc_health.v1.health_pb2_grpc import HealthStub, add_HealthServicer_to_server

from quorate_node import Node
from quorate_node.generated.fence_pb2 import AnnounceRequest, HoldRequest, ReportLatestRequest, ReportRequest
from quorate_node.generated.fence_pb2_grpc import FenceStub
from quorate_node.generated.node_pb2 import VersionRequest
from quorate_node.generated.node_pb2_grpc import NodeStub
from quorate_node.metadata import Pairs
from quorate_node.tokens import Token

OF = claim(1, "g1")


class AnyMethod(grpc.GenericRpcHandler):
    """Responds to all methods that the server does not have otherwise."""

    def service(self, handler_call_details: grpc.HandlerCallDetails) -> Any:
        if handler_call_details.method.startswith(("/quorate.blobs.", "/quorate.node.")):
            return None
        return grpc.unary_unary_rpc_method_handler(lambda *_: b"served")


class Anything(Extended):
    """Has methods of any name."""

    def add_to(self, server: grpc.Server) -> None:
        server.add_generic_rpc_handlers([AnyMethod()])


def call(server: Server, method: str, metadata: Pairs = ()) -> Any:
    send: Any = server.channel.unary_unary(method)
    return send(b"", metadata=metadata, timeout=10)


@pytest.mark.parametrize(
    "method",
    [
        "/grpc.reflection.mine.Store/Put",
        "/grpc.reflections.Store/Put",
        "/grpc.reflection.v1.Store/Put",
        "/grpc.health.v1.HealthData/Put",
        "/quorate.fence.v1.Fence/ReportAndErase",
    ],
)
def test_a_name_that_only_resembles_an_exempt_one_needs_a_claim(start: Start, method: str) -> None:
    g1 = start("g1", Anything)
    assert refusal(lambda: call(g1, method))[1] == "MISSING_EPOCH"


@pytest.mark.parametrize("version", ["v1", "v1alpha"])
def test_reflection_needs_no_claim_and_no_token(start: Start, monkeypatch: pytest.MonkeyPatch, version: str) -> None:
    monkeypatch.setenv("QUORATE_NODE_TOKEN", "secret")
    g1, method = start("g1", Anything), f"/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo"
    assert call(g1, method) == b"served"
    assert refusal(lambda: call(g1, method, (("quorate-token", Token("another").sign()),)))[1] == "INVALID_TOKEN"


def test_a_repeated_signature_is_refused_and_not_shown(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    without = start("g1", Anything)
    monkeypatch.setenv("QUORATE_NODE_TOKEN", "secret")
    g1, signature = start("g2", Anything), Token("secret").sign()
    metadata = (*OF.pairs(), ("quorate-token", signature), ("quorate-token", signature))
    assert call(without, "/t.Store/Get", metadata) == b"served"
    with pytest.raises(grpc.RpcError, match="was not signed with this node's token") as refused:
        call(g1, "/t.Store/Get", metadata)
    assert signature not in str(refused.value) and "secret" not in str(refused.value)


def test_an_empty_token_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="token is empty"):
        Node("g1", tmp_path, catch_up=lambda *_: None, remove=lambda _: None, token="")


def test_a_read_of_any_name_gets_the_read_check_and_passes_a_hold_of_writes(start: Start) -> None:
    g1, g2 = start("g1", Anything), start("g2", Anything)
    metadata = (*OF.pairs(), ("quorate-call", "read"))
    assert refusal(lambda: call(g2, "/t.Store/BatchGet", metadata))[1] == "NOT_CAUGHT_UP"
    hold: Any = g1.channel.unary_unary("/quorate.fence.v1.Fence/Hold")
    hold(HoldRequest(writes_for_ms=2000).SerializeToString(), metadata=OF.pairs())
    assert call(g1, "/t.Store/BatchGet", metadata) == b"served"
    assert refusal(lambda: call(g1, "/t.Store/Get", (*OF.pairs(), ("quorate-call", "both"))))[1] == "INVALID_METADATA"


def probes(server: Server) -> Any:
    return HealthStub(server.channel)


def until_cancelled(context: grpc.ServicerContext) -> None:
    ended = Event()
    if context.add_callback(ended.set):
        ended.wait(60)


class BlockingHealth:
    """A health servicer as users write one: each open stream needs a thread."""

    def Check(self, request: HealthCheckRequest, context: grpc.ServicerContext) -> HealthCheckResponse:
        return HealthCheckResponse(status=HealthCheckResponse.SERVING)

    def Watch(self, request: HealthCheckRequest, context: grpc.ServicerContext) -> Iterator[HealthCheckResponse]:
        yield self.Check(request, context)
        until_cancelled(context)

    List = Check


@pytest.mark.parametrize("health", [HealthServicer, BlockingHealth])
def test_hundreds_of_open_watches_block_nothing_but_other_reads(start: Start, health: Any) -> None:
    class Watched(Extended):
        watching = 0

        def add_to(self, server: grpc.Server) -> None:
            watch: Any = grpc.unary_stream_rpc_method_handler(self.Watch)
            server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("t.Store", {"Watch": watch})])
            add_HealthServicer_to_server(health(), server)

        def Watch(self, request: bytes, context: grpc.ServicerContext) -> Iterator[bytes]:
            self.watching += 1
            until_cancelled(context)
            yield b""

    g1, g2, g3 = start("g1", Watched), start("g2", Watched), start("g3")
    g1.put(OF, "a", to(g1, g2, copies=2))
    routed = (*OF.pairs(), ("quorate-call", "read"), ("quorate-request-id", "1"))
    streams: list[Any] = []
    for server in (g1, g2):
        watch: Any = server.channel.unary_stream("/t.Store/Watch")
        streams += [watch(b"", metadata=routed) for _ in range(300)]
        eventually(lambda of=server.blobs: of.watching == 2)  # type: ignore[misc]
        for _ in range(100):
            streams.append(probes(server).Watch(HealthCheckRequest(), timeout=60))
            assert next(streams[-1]).status == HealthCheckResponse.SERVING
    for server in (g1, g2):
        probes(server).Check(HealthCheckRequest(), timeout=10)
        fence = FenceStub(server.channel)
        fence.Report(ReportRequest(), timeout=10)
        fence.ReportLatest(ReportLatestRequest(), timeout=10)
        fence.Announce(AnnounceRequest(), metadata=OF.pairs(), timeout=10)
        NodeStub(server.channel).Version(VersionRequest(), metadata=OF.pairs(), timeout=10)
    assert g1.put(OF, "b", to(g1, g2, copies=2)) == ["g1", "g2"]
    g3.catch_up(OF, g1)
    assert g3.keys(OF) == ["a", "b"]
    for stream in streams:
        stream.cancel()
