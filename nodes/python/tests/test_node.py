"""Rules that real servers must keep although they have few threads."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from threading import Event

import grpc
import pytest
from blobs import Blobs
from blobs_pb2 import Blob, PutReply
from blobs_pb2_grpc import BlobsStub
from cluster import Server, Start, claim, refusal, to

from quorate_node import Repository


class Scripted(Blobs):
    """Calls a function before it stores a blob, reads, or copies."""

    before_store: Callable[[], object] = staticmethod(lambda: None)
    before_read: Callable[[], object] = staticmethod(lambda: None)
    before_copy: Callable[[], object] = staticmethod(lambda: None)

    def store(self, repository: Repository, blob: Blob) -> PutReply:
        self.before_store()
        return super().store(repository, blob)

    def read(self, repository: Repository, condition: str = "", *values: str) -> Iterator[Blob]:
        self.before_read()
        return super().read(repository, condition, *values)

    def catch_up(self, repository: Repository, source: grpc.Channel) -> None:
        self.before_copy()
        super().catch_up(repository, source)


def test_waiting_writes_leave_threads_for_the_copies_that_end_the_wait(start: Start) -> None:
    g1, g2, g3 = start("g1"), start("g2"), start("g3")
    # Each of them is primary of one repository and replica of the others.
    primaries = {1: g1, 2: g2, 3: g3}
    others = {1: (g2, g3), 2: (g1, g3), 3: (g1, g2)}

    def write(number: int) -> list[str]:
        repository = number % 3 + 1
        primary = primaries[repository]
        metadata = to(primary, *others[repository], copies=3)
        of = claim(repository, primary.name, repository)
        until = time.monotonic() + 10
        while True:
            try:
                return primary.put(of, f"key-{number}", metadata)
            except grpc.RpcError as error:
                is_held = isinstance(error, grpc.Call) and error.code() is grpc.StatusCode.UNAVAILABLE
                if not is_held or time.monotonic() > until:
                    raise
                time.sleep(0.01)

    with ThreadPoolExecutor(60) as clients:
        applied = list(clients.map(write, range(120)))
    assert all(sorted(storages) == ["g1", "g2", "g3"] for storages in applied)


def test_a_repository_that_waits_for_replicas_does_not_stop_others(start: Start) -> None:
    g1, g2 = start("g1"), start("g2", Scripted)
    go_on = Event()
    assert isinstance(g2.blobs, Scripted)
    g2.blobs.before_copy = lambda: go_on.wait(10)
    g1.put(claim(1, "g1", 1), "old")
    with ThreadPoolExecutor(50) as clients:
        metadata = to(g1, g2, copies=2)
        waiting = [clients.submit(refusal, lambda: g1.put(claim(1, "g1", 1), "new", metadata)) for _ in range(50)]
        assert g1.put(claim(2, "g1", 2), "other", timeout=0.9) == ["g1"]
        reasons = {each.result()[1] for each in waiting}
    go_on.set()
    assert reasons <= {"HELD", "TOO_FEW_REPLICAS"}
    assert g1.keys(claim(1, "g1", 1)) == ["old"]


def test_a_write_goes_on_when_its_client_gives_up(start: Start) -> None:
    g1, g2 = start("g1", Scripted), start("g2")
    assert isinstance(g1.blobs, Scripted)
    go_on = Event()
    g1.blobs.before_store = lambda: go_on.wait(10)
    metadata = to(g1, g2, copies=2)
    code, _, _ = refusal(lambda: g1.put(claim(1, "g1"), "a", metadata, timeout=0.3))
    assert code is grpc.StatusCode.DEADLINE_EXCEEDED
    go_on.set()
    assert g1.put(claim(1, "g1"), "b", metadata) == ["g1", "g2"]
    assert g2.keys(claim(1, "g1")) == ["a", "b"]


def test_a_write_that_became_outdated_while_it_was_applied_is_not_called_harmless(start: Start) -> None:
    g1 = start("g1", Scripted)
    assert isinstance(g1.blobs, Scripted)
    # As if the process had been frozen: it hears of the next primary in the middle of the write.
    g1.blobs.before_store = lambda: g1.keys(claim(2, "g1"))
    code, reason, details = refusal(lambda: g1.put(claim(1, "g1"), "a"))
    assert (code, reason) == (grpc.StatusCode.FAILED_PRECONDITION, "STALE_EPOCH")
    assert details["current_epoch"] == "1.2" and "refused_by" not in details
    _, reason, details = refusal(lambda: g1.put(claim(1, "g1"), "a"))
    assert (reason, details["refused_by"]) == ("STALE_EPOCH", "g1")


def test_after_an_unexpected_exception_the_replicas_are_compared(start: Start) -> None:
    g1, g2 = start("g1", Scripted), start("g2")
    assert isinstance(g1.blobs, Scripted)
    metadata = to(g1, g2, copies=2)
    g1.put(claim(1, "g1"), "a", metadata)
    g1.blobs.before_store = lambda: 1 // 0
    assert refusal(lambda: g1.put(claim(1, "g1"), "b", metadata))[:2] == (grpc.StatusCode.UNKNOWN, "")
    g1.blobs.before_store = lambda: None
    # The function may have changed something before it failed.
    assert g1.put(claim(1, "g1"), "c", to(g1, g2, copies=1)) == ["g1"]
    assert g1.put(claim(1, "g1"), "d", metadata) == ["g1", "g2"]


def test_a_later_epoch_ends_a_copy_whose_source_is_silent(start: Start) -> None:
    g1, g2, g3 = start("g1", Scripted), start("g2"), start("g3", Scripted)
    assert isinstance(g1.blobs, Scripted) and isinstance(g3.blobs, Scripted)
    has_begun, go_on = Event(), Event()
    g1.put(claim(1, "g1"), "of g1")
    g2.put(claim(2, "g2"), "of g2")
    g1.blobs.before_read = lambda: go_on.wait(10)
    g3.blobs.before_copy = has_begun.set
    with ThreadPoolExecutor(1) as clients:
        copy = clients.submit(refusal, lambda: g3.catch_up(claim(1, "g1"), g1))
        assert has_begun.wait(10)
        g3.catch_up(claim(2, "g2"), g2, timeout=5)
        assert copy.result()[1] == "NOT_CAUGHT_UP"
    go_on.set()
    assert g3.keys(claim(2, "g2")) == ["of g2"]


def test_a_stopped_node_knows_its_versions(tmp_path: Path) -> None:
    g1, g2 = Server("g1", tmp_path), Server("g2", tmp_path, Scripted)
    g1.put(claim(1, "g1"), "a", to(g1, g2, copies=2))
    g1.stop()
    g2.stop()
    g1, g2 = Server("g1", tmp_path), Server("g2", tmp_path, Scripted)
    assert isinstance(g2.blobs, Scripted)
    g2.blobs.before_copy = lambda: pytest.fail("the data is equal, so nothing has to be copied")
    assert g1.put(claim(2, "g1"), "b", to(g1, g2, copies=2)) == ["g1", "g2"]
    g1.stop()
    g2.stop()


def test_a_server_without_the_interceptor_says_so(tmp_path: Path) -> None:
    blobs = Blobs("g1", tmp_path)
    context = type("Context", (), {"invocation_metadata": lambda _: claim(1, "g1").pairs()})()
    with pytest.raises(RuntimeError, match=r"`interceptors` of grpc\.server must contain the node"):
        blobs.Put(Blob(key="a"), context)
    blobs.node.close()


def test_a_copy_that_is_joined_has_the_writes_before_the_call(start: Start) -> None:
    g1, g2 = start("g1"), start("g2", Scripted)
    assert isinstance(g2.blobs, Scripted)
    of = claim(1, "g1")
    g1.put(of, "a")
    copies: list[int] = []
    with ThreadPoolExecutor(1) as clients:

        def write_and_join() -> None:
            copies.append(len(copies))
            if len(copies) == 1:
                joined.append(clients.submit(lambda: g2.catch_up(of, g1)))
            # Never the same version twice, so each copy ends without one.
            g1.put(of, f"b{len(copies)}")

        joined: list[Future[None]] = []
        g2.blobs.before_copy = write_and_join
        g2.catch_up(of, g1)
        written = g1.keys(of)
        joined[0].result()
    assert len(copies) == 6 and set(written) <= set(g2.keys(of))


def test_a_busy_repository_leaves_threads_for_the_others(start: Start) -> None:
    g1, go_on = start("g1", Scripted), Event()
    assert isinstance(g1.blobs, Scripted)
    first = iter([lambda: go_on.wait(20)])
    g1.blobs.before_store = lambda: next(first, lambda: None)()
    put = BlobsStub(g1.channel).Put
    busy = [put.future(Blob(key="busy"), metadata=claim(1, "g1", 1).pairs(), timeout=30) for _ in range(400)]
    try:
        busy[-1].exception(timeout=8)
        assert g1.put(claim(2, "g1", 2), "other", timeout=5) == ["g1"]
    finally:
        go_on.set()


def test_the_refusal_of_a_second_write_does_not_say_that_the_call_had_no_effect(start: Start) -> None:
    class Twice(Blobs):
        def Put(self, request: Blob, context: grpc.ServicerContext) -> PutReply:
            reply = super().Put(request, context)
            if request.key == "twice":
                g1.put(claim(2, "g1", 1), "under a later epoch")
                super().Put(request, context)
            return reply

    g1 = start("g1", Twice)
    with pytest.raises(grpc.RpcError) as raised:
        g1.put(claim(1, "g1", 1), "twice")
    assert isinstance(raised.value, grpc.Call)
    details = dict(raised.value.trailing_metadata() or ())["grpc-status-details-bin"]
    assert isinstance(details, bytes)
    assert b"STALE_EPOCH" in details
    assert b"refused_by" not in details
