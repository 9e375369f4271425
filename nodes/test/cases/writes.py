"""Writes go through the primary, which says who has them."""

from __future__ import annotations

import threading

import grpc

from api.blobs_pb2 import Blob
from calls import BLOBS, check, eventually
from cluster import Cluster, Node, blobs, check_equal
from peer import delay, until


def a_write_reaches_the_replicas(cluster: Cluster) -> None:
    repository = cluster.repository(path="müller & co/100%, a=b")
    repository.put("a", b"1", copies=3).by("g1", "g2", "g3")
    repository.put("ключ/../b", bytes(range(256)), copies=3).by("g1", "g2", "g3")
    expected = {"a": b"1", "ключ/../b": bytes(range(256))}
    for server in cluster.servers:
        check_equal(server.name, blobs(repository.list_blobs(server).ok()), expected)


def repositories_do_not_share_blobs(cluster: Cluster) -> None:
    one, two = cluster.repository(path="same/folder"), cluster.repository(path="same/folder/a")
    one.put("a", b"1").ok()
    two.put("a", b"2").ok()
    check_equal("g1", blobs(one.list_blobs(cluster.g1).ok()), {"a": b"1"})
    check_equal("g1", blobs(two.list_blobs(cluster.g1).ok()), {"a": b"2"})


def a_write_that_the_router_takes_for_a_read_is_refused(cluster: Cluster) -> None:
    repository = cluster.repository()
    answer = cluster.g1.call(BLOBS + "Put", Blob(key="a", data=b"1"), repository.metadata())
    check(answer.code is grpc.StatusCode.FAILED_PRECONDITION and "`writes`" in answer.text, f"it must say what to do: {answer}")
    check_equal("g1", blobs(repository.list_blobs(cluster.g1).ok()), {})


def a_write_at_a_replica_is_refused_before_it_is_applied(cluster: Cluster) -> None:
    repository = cluster.repository()
    repository.put("a", b"1", copies=3).by("g1", "g2", "g3")
    repository.put("a", b"2", at=cluster.g2).refused("NOT_PRIMARY", by="g2")
    check_equal("g2", repository.contents(cluster.g2), {"a": b"1"})


def a_failed_write_changes_nothing(cluster: Cluster) -> None:
    repository = cluster.repository()
    repository.put("a", b"1", copies=3).by("g1", "g2", "g3")
    failed = repository.put("", b"2", copies=3)
    is_own = failed.code is grpc.StatusCode.INVALID_ARGUMENT and not failed.reason
    check(is_own, f"a blob without a key must be refused by the service with INVALID_ARGUMENT: {failed}")
    # The replicas did not miss anything, so they need no copy.
    after = repository.put("b", b"3", copies=1)
    after.by("g1", "g2", "g3")
    for server in cluster.servers:
        check_equal(server.name, blobs(repository.list_blobs(server).ok()), {"a": b"1", "b": b"3"})


def writes_at_the_same_time_end_in_the_same_order_everywhere(cluster: Cluster) -> None:
    repository = cluster.repository()
    repository.put("a", b"0", copies=3).by("g1", "g2", "g3")

    def write(writer: int) -> None:
        for number in range(15):
            repository.put("a", f"{writer}-{number}".encode(), copies=3).by("g1", "g2", "g3")

    for writer in [cluster.run(lambda writer=writer: write(writer)) for writer in range(6)]:  # type: ignore[misc]
        writer.result()
    expected = blobs(repository.list_blobs(cluster.g1).ok())
    for server in (cluster.g2, cluster.g3):
        check_equal(server.name, blobs(repository.list_blobs(server).ok()), expected)


def a_forwarded_write_says_what_it_follows(cluster: Cluster) -> None:
    repository, replica = cluster.repository(), cluster.peer("a replica")
    for number in range(2):
        repository.put("a", str(number).encode(), replicas=[replica]).by("g1", "a replica")
    first, second = replica.received("Put")
    names = ("quorate-after", "quorate-version", "quorate-request-id")
    check(all(call.metadata.get(name) for call in (first, second) for name in names), f"{names} are missing: {first}")
    check(second.metadata["quorate-after"] == first.metadata["quorate-version"], f"a gap between {first} and {second}")
    check(first.metadata["quorate-version"] != second.metadata["quorate-version"], "each write has a version of its own")
    expected = {key: value for key, value in repository.claim.metadata()} | {"quorate-path": repository.path}
    check(expected.items() <= second.metadata.items(), f"expected {expected}, not {second.metadata}")


def a_write_whose_client_gives_up_before_its_turn_is_not_applied(cluster: Cluster) -> None:
    repository, slow = cluster.repository(), cluster.peer("slow")
    repository.put("a", b"1", replicas=[slow]).by("g1", "slow")
    slow.before["Put"] = delay(1)
    first = cluster.run(lambda: repository.put("a", b"2", replicas=[slow]))
    eventually(lambda: len(slow.received("Put")) == 2, "the first write is being forwarded")
    check(not repository.put("late", b"3", replicas=[slow], timeout=0.1).is_ok, "expected the deadline to end")
    first.result().by("g1", "slow")
    repository.put("b", b"4", replicas=[slow]).by("g1", "slow")
    check_equal("g1", repository.contents(cluster.g1), {"a": b"2", "b": b"4"})


def a_client_that_gives_up_does_not_stop_a_write(cluster: Cluster) -> None:
    repository, slow = cluster.repository(), cluster.peer("slow")
    nodes: list[Node] = [cluster.g2, cluster.g3, slow]
    repository.put("a", b"1", replicas=nodes, copies=4).by("g1", "g2", "g3", "slow")
    cancelled = threading.Event()

    def answer_late(context: grpc.ServicerContext) -> None:
        delay(0.3)(context)
        if not context.is_active():
            cancelled.set()

    slow.before["Put"] = answer_late
    given_up = repository.put("a", b"2", replicas=nodes, copies=4, timeout=0.1)
    check(
        given_up.code in (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED),
        f"expected the client's deadline to end: {given_up}",
    )
    eventually(lambda: slow.blobs["a"] == b"2", "the write reaches the slow replica")
    check(not cancelled.is_set(), "the forwarded write was cancelled with its client")
    del slow.before["Put"]
    repository.put("b", b"3", replicas=nodes, copies=1).by("g1", "g2", "g3", "slow")
    for server in cluster.servers:
        check_equal(server.name, blobs(repository.list_blobs(server).ok()), {"a": b"2", "b": b"3"})


def a_write_whose_client_gave_up_while_it_waited_keeps_the_order(cluster: Cluster) -> None:
    repository, slow = cluster.repository(), cluster.peer("slow")
    nodes: list[Node] = [cluster.g2, slow]
    repository.put("a", b"1", replicas=nodes, copies=3).by("g1", "g2", "slow")
    released = threading.Event()
    slow.before["Put"] = until(released)
    first = cluster.run(lambda: repository.put("a", b"2", replicas=nodes))
    eventually(lambda: len(slow.received("Put")) == 2, "the first write is being forwarded")
    second = repository.put("a", b"3", replicas=nodes, timeout=0.1)
    released.set()
    first.result().ok()
    check(not second.is_ok, f"the second write must wait for the first: {second}")
    # Applied or not: both nodes must agree, and the next write reaches both.
    repository.put("b", b"4", replicas=nodes, copies=1).by("g1", "g2", "slow")
    check_equal("g2", blobs(repository.list_blobs(cluster.g2).ok()), blobs(repository.list_blobs(cluster.g1).ok()))
