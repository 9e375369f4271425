"""Writes that are slow or large, and what reaches the replicas with them."""

from __future__ import annotations

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from threading import Barrier, Event
from typing import Any

import grpc
import http2
import pytest
from blobs import Blobs
from blobs_pb2 import Blob, PutReply
from blobs_pb2_grpc import BlobsStub
from cluster import Server, Start, claim, eventually, refusal, to

from quorate_node import Repository
from quorate_node.metadata import CallMetadata
from quorate_node.peers import Connections

OF = claim(1, "g1")


class Scripted(Blobs):
    """Calls a function before it stores a blob, and forwards with another one."""

    def __init__(self, name: str, folder: Path) -> None:
        super().__init__(name, folder)
        self.before: Callable[[grpc.ServicerContext], object] = lambda _: None
        self.forward: Callable[[grpc.Channel, Blob], object] = lambda replica, blob: BlobsStub(replica).Put(blob)

    def Put(self, request: Blob, context: grpc.ServicerContext) -> PutReply:
        def apply(repository: Repository) -> PutReply:
            self.before(context)
            status: Any = context
            return PutReply() if status.code() else self.store(repository, request)

        return self.node.write(context, apply, lambda replica: self.forward(replica, request))


def script(server: Server) -> Scripted:
    assert isinstance(server.blobs, Scripted)
    return server.blobs


@pytest.fixture
def nodes(start: Start) -> tuple[Server, Server]:
    """A primary, and a replica that is in sync."""
    g1, g2 = start("g1", Scripted), start("g2", Scripted)
    assert g1.put(OF, "first", to(g1, g2, copies=2)) == ["g1", "g2"]
    return g1, g2


def test_a_replica_that_is_as_slow_as_the_primary_is_waited_for(nodes: tuple[Server, Server]) -> None:
    g1, g2 = nodes
    script(g1).before = lambda _: time.sleep(2.5)
    script(g2).before = lambda _: time.sleep(2.2)
    assert g1.put(OF, "slow", to(g1, g2, copies=1), timeout=30) == ["g1", "g2"]


def test_a_message_of_100_mb_reaches_the_replica_and_is_copied(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    # All nodes share one interpreter here. On a busy machine its copies of the message delay their pings for seconds.
    monkeypatch.setattr("quorate_node.forwarding.SILENT_AFTER", 60.0)
    g1, g2, g3 = start("g1"), start("g2"), start("g3")
    data = bytes(range(250)) * 400_000
    assert g1.put(OF, "large", to(g1, g2, copies=2), data, timeout=120) == ["g1", "g2"]
    g3.catch_up(OF, g1, timeout=120)
    for server in (g2, g3):
        assert [blob.data == data for blob in server.blobs.read(Repository(OF.repository, ""))] == [True]


def test_slow_writes_to_many_repositories_run_at_the_same_time(nodes: tuple[Server, Server]) -> None:
    g1, g2 = nodes
    claims = [claim(1, "g1", repository) for repository in range(100, 160)]
    for of in claims:
        g1.put(of, "first", to(g1, g2, copies=2))
    together = Barrier(len(claims))
    script(g2).before = lambda _: together.wait(20)
    with ThreadPoolExecutor(len(claims)) as clients:
        applied = list(clients.map(lambda of: g1.put(of, "slow", to(g1, g2, copies=2), timeout=30), claims))
    assert applied == [["g1", "g2"]] * len(claims)


def test_a_write_whose_deadline_has_passed_reaches_replicas_that_it_does_not_need(nodes: tuple[Server, Server]) -> None:
    g1, g2 = nodes
    script(g1).before = lambda context: eventually(lambda: not context.is_active())
    code, _, _ = refusal(lambda: g1.put(OF, "late", to(g1, g2, copies=1), timeout=0.5))
    assert code is grpc.StatusCode.DEADLINE_EXCEEDED
    eventually(lambda: g2.keys(OF) == ["first", "late"])


def test_a_healthy_replica_gets_a_write_that_has_too_few_others(nodes: tuple[Server, Server], start: Start) -> None:
    g1, g2 = nodes
    g3, go_on = start("g3", Scripted), Event()
    g1.put(OF, "first", to(g1, g2, g3, copies=3))
    script(g3).before = lambda context: context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, "the disk is full")
    was_active: list[bool] = []
    script(g1).before = lambda _: time.sleep(1)  # For a grace that suffices on a busy machine.
    script(g2).before = lambda context: was_active.append(go_on.wait(10) and context.is_active())
    assert g1.put(OF, "second", to(g1, g2, g3, copies=3)) == ["g1"]
    go_on.set()
    eventually(lambda: was_active)
    assert was_active == [True]


def test_a_node_that_stops_does_not_wait_minutes_for_a_replica(start: Start, tmp_path: Path) -> None:
    g1, g2 = Server("g1", tmp_path), start("g2", Scripted)
    has_arrived, go_on = Event(), Event()

    def hang(_: object) -> None:
        has_arrived.set()
        go_on.wait(60)

    script(g2).before = hang
    with ThreadPoolExecutor(2) as threads:
        threads.submit(g1.put, OF, "a", to(g1, g2, copies=2), timeout=300)
        try:
            assert has_arrived.wait(10)
            threads.submit(g1.stop).result(20)
        finally:
            go_on.set()


@pytest.mark.parametrize("failing", [0, 1], ids=["primary", "replica"])
def test_a_function_that_sets_an_error_status_has_failed(nodes: tuple[Server, Server], failing: int) -> None:
    g1, g2 = nodes
    script(nodes[failing]).before = lambda context: context.set_code(grpc.StatusCode.RESOURCE_EXHAUSTED)
    if failing:
        assert g1.put(OF, "second", to(g1, g2, copies=2)) == ["g1"]
    else:
        assert refusal(lambda: g1.put(OF, "second", to(g1, g2, copies=2)))[0] is grpc.StatusCode.RESOURCE_EXHAUSTED
    g2.catch_up(OF, g1)
    assert g2.keys(OF) == g1.keys(OF)


def test_a_key_that_the_service_sets_is_not_added_again(nodes: tuple[Server, Server]) -> None:
    g1, g2 = nodes
    own = (("authorization", "of the service"), ("quorate-epoch", "9.9"))
    script(g1).forward = lambda replica, blob: BlobsStub(replica).Put(blob, 10, own)
    seen: list[tuple[str, str | bytes]] = []
    script(g2).before = lambda context: seen.extend((key, value) for key, value in context.invocation_metadata())
    client = (("authorization", "of the client"), ("x-user", "ann"), ("x-empty", ""))
    assert g1.put(OF, "a", to(g1, g2, copies=2) + client) == ["g1", "g2"]
    assert sorted(pair for pair in seen if pair[0] in dict(own + client)) == [
        ("authorization", "of the service"),
        ("quorate-epoch", "1.1"),
        ("x-empty", ""),
        ("x-user", "ann"),
    ]


def test_metadata_that_cannot_be_forwarded_refuses_the_write(nodes: tuple[Server, Server]) -> None:
    g1, g2 = nodes
    for user, keys in (("José", ["first"]), ("Jose", ["a", "first"])):
        metadata = (*OF.pairs(), *to(g1, g2, copies=2), ("x-user", user))
        call = http2.Call(g1.address, "/quorate.blobs.v1.Blobs/Put", metadata)
        with closing(call.socket):
            call.send(Blob(key="a").SerializeToString(), http2.END_STREAM)
            call.wait()
        assert g1.keys(OF) == g2.keys(OF) == keys


class PassOn(grpc.UnaryUnaryClientInterceptor):
    """An interceptor of the service."""

    def intercept_unary_unary(self, continuation: Any, client_call_details: Any, request: Any) -> Any:
        return continuation(client_call_details, request)


@pytest.mark.parametrize(
    "forward",
    [
        lambda replica, blob: BlobsStub(replica).Put.with_call(request=blob, wait_for_ready=True),
        lambda replica, blob: BlobsStub(replica).Put.future(blob, timeout=5).result(),
        lambda replica, blob: BlobsStub(grpc.intercept_channel(replica, PassOn())).Put(blob),
    ],
    ids=["with_call", "future", "interceptor"],
)
def test_the_channel_to_a_replica_works_like_any_other(nodes: tuple[Server, Server], forward: Any) -> None:
    g1, g2 = nodes
    script(g1).forward = forward
    assert g1.put(OF, "a", to(g1, g2, copies=2)) == ["g1", "g2"]


@pytest.mark.parametrize("code", [grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED])
def test_a_node_whose_library_only_reports_expired_pings_is_silent(code: grpc.StatusCode) -> None:
    pinged, silent = Event(), Event()

    class Expiring(grpc.GenericRpcHandler):
        def service(self, _details: grpc.HandlerCallDetails) -> Any:
            pinged.set()
            return grpc.unary_unary_rpc_method_handler(lambda _request, context: context.abort(code, "too late"))

    server = grpc.server(ThreadPoolExecutor(1), [Expiring()])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    with closing(Connections(None, None)) as connections:
        connections.watch(f"127.0.0.1:{port}", CallMetadata(()), 1.5, Event(), silent.set)
        assert pinged.wait(30)
        assert silent.wait(30)
    server.stop(None)
