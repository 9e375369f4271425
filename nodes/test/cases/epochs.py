"""What happens when another node becomes primary."""

from __future__ import annotations

import itertools
import statistics
import threading
from functools import partial

import grpc

from calls import Answer, check, eventually
from cluster import Cluster, blobs, check_equal
from peer import delay


def a_new_epoch_with_equal_replicas_copies_nothing(cluster: Cluster) -> None:
    source = cluster.peer("source")
    repository = cluster.repository(source)
    source.blobs, source.version = {"a": b"1"}, lambda: "first"
    repository.catch_up(cluster.g2).ok()
    repository.forward("b", b"2", at=cluster.g2, after="first", version="second").ok()
    source.blobs["b"], source.version = b"2", lambda: "second"
    check(len(source.received("List")) == 1, f"expected one copy: {source.calls}")
    repository.elect(source)
    repository.catch_up(cluster.g2).ok()
    repository.elect(source)
    repository.becomes_equal(cluster.g2, {"a": b"1", "b": b"2"})
    check(len(source.received("List")) == 1, "a replica was copied although it has the same version")


def extra_writes_of_a_former_primary_are_gone_before_it_is_named(cluster: Cluster) -> None:
    repository = cluster.repository()
    repository.put("a", b"1", copies=3).by("g1", "g2", "g3")
    repository.put("a", b"lost", replicas=[], copies=1).by("g1")
    repository.put("extra", b"lost", replicas=[], copies=1).by("g1")
    repository.elect(cluster.g2)
    repository.put("b", b"2", copies=3).by("g1", "g2", "g3")
    for server in cluster.servers:
        check_equal(server.name, repository.contents(server), {"a": b"1", "b": b"2"})


def a_replica_is_not_read_before_it_caught_up_and_does_so_by_itself(cluster: Cluster) -> None:
    repository = cluster.repository()
    repository.put("a", b"1", copies=3).by("g1", "g2", "g3")
    repository.put("extra", b"lost", replicas=[], copies=1).by("g1")
    repository.elect(cluster.g2)
    first = repository.get("extra", cluster.g1)
    first.refused("NOT_CAUGHT_UP", by="g1", code=grpc.StatusCode.UNAVAILABLE)
    for server in cluster.servers:
        repository.becomes_equal(server, {"a": b"1"})
    missing = repository.get("extra", cluster.g1)
    check(missing.code is grpc.StatusCode.NOT_FOUND, f"expected NOT_FOUND for a blob that does not exist: {missing}")


def many_reads_cause_one_copy(cluster: Cluster) -> None:
    source = cluster.peer("source")
    repository = cluster.repository(source)
    source.blobs = {"a": b"1"}
    source.before["List"] = delay(0.2)
    reads = [cluster.run(lambda: repository.get("a", cluster.g2)) for _ in range(20)]
    for read in reads:
        answer = read.result()
        check(answer.is_ok or answer.reason == "NOT_CAUGHT_UP", f"expected NOT_CAUGHT_UP: {answer}")
    repository.becomes_equal(cluster.g2, {"a": b"1"})
    check(len(source.received("List")) == 1, f"{len(source.received('List'))} copies instead of one")


def a_primary_that_was_frozen_in_the_middle_of_a_write_damages_nothing(cluster: Cluster) -> None:
    repository = cluster.repository()
    repository.put("a", b"0", copies=3).by("g1", "g2", "g3")
    frozen, thawed = threading.Event(), threading.Event()
    former = repository.claim

    def write(writer: int) -> None:
        for number in itertools.count():
            answer = repository.put(f"old-{writer}", str(number).encode(), at=cluster.g1, claim=former, once=True)
            if thawed.is_set():
                return
            check(answer.is_ok or frozen.is_set(), f"a write before the freeze failed: {answer}")

    writers = [cluster.run(lambda writer=writer: write(writer)) for writer in range(4)]  # type: ignore[misc]
    eventually(lambda: repository.get("old-3", cluster.g1).is_ok, "the writers have begun")
    frozen.set()
    cluster.g1.freeze()
    try:
        repository.elect(cluster.g2)
        eventually(lambda: repository.put("b", b"1", replicas=[cluster.g3]).applied == {"g2", "g3"}, "writes go on", 3)
        expected = blobs(repository.list_blobs(cluster.g2).ok())
    finally:
        thawed.set()
        cluster.g1.thaw()
    for writer in writers:
        writer.result()
    repository.put("b", b"2", copies=3).by("g1", "g2", "g3")
    for server in cluster.servers:
        check_equal(server.name, blobs(repository.list_blobs(server).ok()), {**expected, "b": b"2"})


def an_epoch_that_ends_during_a_write_refuses_it(cluster: Cluster) -> None:
    repository, replica = cluster.repository(), cluster.peer("replica")
    repository.put("a", b"1", copies=1).ok()
    former = repository.claim

    def elect(_: grpc.ServicerContext) -> None:
        # The write waits for this answer, and has been checked once already.
        repository.elect(cluster.g2)
        repository.announce(cluster.g1).ok()

    replica.before["CatchUp"] = elect
    answer = repository.put("a", b"2", at=cluster.g1, replicas=[replica], claim=former)
    check(answer.reason == "STALE_EPOCH", f"expected STALE_EPOCH: {answer}")
    check(not replica.received("Put"), "the write was forwarded under an outdated epoch")
    if "refused_by" in answer.info:
        # Then the router repeats the write, because it had no effect.
        check_equal("g1", repository.contents(cluster.g1), {"a": b"1"})


def two_primaries_that_forward_to_each_other_do_not_wait(cluster: Cluster) -> None:
    took: list[float] = []
    for _ in range(8):
        repository = cluster.repository()
        repository.put("a", b"0", copies=3).by("g1", "g2", "g3")
        former = repository.elect(cluster.g2)
        old = cluster.run(lambda of=repository, at=former: of.put("a", b"1", at=cluster.g1, claim=at, copies=1))  # type: ignore[misc]
        new = repository.put("a", b"2", replicas=[cluster.g1], copies=1).ok()
        took += [new.took, old.result().took]
        applied = repository.put("b", b"3", copies=3).by("g1", "g2", "g3").applied
        for server in cluster.servers:
            check_equal(f"{server.name} of {applied}", repository.contents(server), {"a": b"2", "b": b"3"})
    check(statistics.median(took) < 0.4, f"they wait for each other: {[f'{each:.2f}' for each in took]}")


def a_former_primary_takes_writes_while_its_own_is_being_forwarded(cluster: Cluster) -> None:
    slow = cluster.peer("slow")
    repository = cluster.repository()
    repository.put("a", b"1", replicas=[cluster.g2, slow], copies=3).by("g1", "g2", "slow")
    overtaken = threading.Event()

    def until_overtaken(_: object) -> None:
        overtaken.wait(60)

    slow.before["Put"] = until_overtaken
    old = cluster.run(partial(repository.put, "a", b"2", replicas=[slow], copies=2, once=True))
    try:
        eventually(lambda: len(slow.received("Put")) > 1, "the former primary forwards a write")
        repository.elect(cluster.g2)
        new = repository.put("b", b"3", replicas=[cluster.g1]).by("g1", "g2")
        check(not old.done(), f"a forwarded write waits for one that the replica itself forwards: {new}")
    finally:
        overtaken.set()


def a_forwarded_write_is_answered_although_the_primary_is_dead(cluster: Cluster) -> None:
    primary = cluster.peer("dead")
    repository = cluster.repository(primary)
    repository.catch_up(cluster.g2).ok()
    primary.stop()
    answer = repository.forward("a", b"1", at=cluster.g2, after="version-1", version="version-2").ok()
    check(answer.took < 0.4, f"the replica waited: {answer}")
    repeated = repository.forward("a", b"1", at=cluster.g2, after="version-1", version="version-2").ok()
    check(repeated.took < 0.4, f"the replica waited: {repeated}")
    _check_outdated(repository.forward("a", b"3", at=cluster.g2, after="version-7", version="version-8"))
    check_equal("g2", blobs(repository.list_blobs(cluster.g2).ok()), {"a": b"1"})


def _check_outdated(answer: Answer) -> None:
    answer.refused("OUTDATED_REPLICA", by="g2")
    check(answer.took < 0.4, f"the replica waited: {answer}")
