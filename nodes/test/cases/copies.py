"""Replicas are copied from another node, and removed."""

from __future__ import annotations

import itertools
import threading
from typing import Any

import grpc

from api.fence_pb2 import ReportLatestReply, ReportLatestRequest
from calls import FENCE, check, eventually
from cluster import Cluster, blobs, check_equal
from peer import delay, until


def a_copy_has_exactly_the_blobs_of_its_source(cluster: Cluster) -> None:
    repository = cluster.repository()
    expected = {f"blob-{number}": bytes([number]) * 3000 for number in range(100)}
    for key, data in expected.items():
        repository.put(key, data, replicas=[], copies=1).by("g1")
    other = cluster.repository(path=repository.path)
    other.number = repository.number
    other.elect(cluster.g2)
    other.put("extra", b"lost", replicas=[], copies=1).by("g2")
    other.put("blob-7", b"lost", replicas=[], copies=1).by("g2")
    repository.elect(cluster.g1)
    repository.catch_up(cluster.g2).ok()
    check_equal("g2", blobs(repository.list_blobs(cluster.g2).ok()), expected)


def a_copy_in_progress_is_joined(cluster: Cluster) -> None:
    source = cluster.peer("source")
    repository = cluster.repository(source)
    source.blobs, source.before["List"] = {"a": b"1"}, delay(0.4)
    copies = [cluster.run(lambda: repository.catch_up(cluster.g2)) for _ in range(5)]
    for copy in copies:
        copy.result().ok()
    check(len(source.received("List")) == 1, f"{len(source.received('List'))} copies instead of one")


def a_copy_goes_on_without_its_caller(cluster: Cluster) -> None:
    source = cluster.peer("source")
    repository = cluster.repository(source)
    source.blobs, source.before["List"] = {"a": b"1"}, delay(0.4)
    given_up = repository.catch_up(cluster.g2, timeout=0.2)
    check(
        given_up.code in (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED),
        f"expected the caller's deadline to end: {given_up}",
    )
    repository.becomes_equal(cluster.g2, {"a": b"1"})
    check(len(source.received("List")) == 1, f"{len(source.received('List'))} copies instead of one")


def a_primary_is_not_copied_over(cluster: Cluster) -> None:
    repository = cluster.repository()
    repository.put("a", b"1", copies=1).ok()
    refused = repository.catch_up(cluster.g1, cluster.g2)
    check(refused.code is grpc.StatusCode.FAILED_PRECONDITION, f"expected FAILED_PRECONDITION: {refused}")
    check_equal("g1", repository.contents(cluster.g1), {"a": b"1"})


def the_data_of_a_primary_is_not_removed(cluster: Cluster) -> None:
    repository = cluster.repository()
    repository.put("a", b"1", copies=1).ok()
    refused = repository.remove(cluster.g1)
    check(refused.code is grpc.StatusCode.FAILED_PRECONDITION, f"expected FAILED_PRECONDITION: {refused}")
    check_equal("g1", repository.contents(cluster.g1), {"a": b"1"})


def a_copy_is_repeated_while_its_source_is_written_to(cluster: Cluster) -> None:
    source = cluster.peer("source")
    repository = cluster.repository(source)

    def write(_: Any) -> None:
        # The source is written to during the first copy only.
        number = len(source.received("List"))
        if number == 1:
            source.blobs, source.version = {"a": b"new"}, lambda: "new"

    source.blobs, source.before["List"] = {"a": b"old", "extra": b"old"}, write
    repository.catch_up(cluster.g2).ok()
    check(len(source.received("List")) == 2, f"expected two copies, not {len(source.received('List'))}")
    repository.catch_up(cluster.g2).ok()
    check(len(source.received("List")) == 2, "a replica was copied although it has the same version")
    check_equal("g2", blobs(repository.list_blobs(cluster.g2).ok()), {"a": b"new"})


def a_copy_ends_although_its_source_is_written_to_all_the_time(cluster: Cluster) -> None:
    source = cluster.peer("source")
    repository = cluster.repository(source)
    numbers = itertools.count()
    source.blobs, source.version = {"a": b"1"}, lambda: f"version-{next(numbers)}"
    repository.catch_up(cluster.g2).ok()
    check(len(source.received("List")) == 3, f"expected three copies, not {len(source.received('List'))}")
    answer = repository.forward("a", b"2", at=cluster.g2, after=f"version-{next(numbers) - 1}", version="next")
    answer.refused("OUTDATED_REPLICA", by="g2")


def writes_are_refused_during_a_copy_and_reads_are_not(cluster: Cluster) -> None:
    source, released = cluster.peer("source"), threading.Event()
    repository = cluster.repository(source)
    source.blobs = {"a": b"1"}
    repository.catch_up(cluster.g2).ok()
    source.blobs, source.version, source.before["List"] = {"a": b"2"}, lambda: "version-2", until(released)
    copy = cluster.run(lambda: repository.catch_up(cluster.g2))
    try:
        eventually(lambda: len(source.received("List")) == 2, "the copy has begun")
        read = repository.get("a", cluster.g2).ok()
        check(read.took < 0.4, f"a read waits for a copy: {read}")
        write = repository.forward("a", b"3", at=cluster.g2, after="version-1", version="version-3")
        write.refused("OUTDATED_REPLICA", by="g2")
        check(write.took < 0.4, f"a write waits for a copy: {write}")
    finally:
        released.set()
    copy.result().ok()
    check_equal("g2", blobs(repository.list_blobs(cluster.g2).ok()), {"a": b"2"})


def a_copy_under_an_outdated_epoch_does_not_succeed(cluster: Cluster) -> None:
    source, released = cluster.peer("source"), threading.Event()
    repository = cluster.repository(source)
    source.blobs, source.before["List"] = {"a": b"1"}, until(released)
    copy = cluster.run(lambda: repository.catch_up(cluster.g2))
    try:
        eventually(lambda: source.received("List"), "the copy has begun")
        repository.elect(cluster.g1)
        repository.announce(cluster.g2).ok()
    finally:
        released.set()
    answer = copy.result()
    check(answer.reason == "STALE_EPOCH", f"expected STALE_EPOCH: {answer}")


def a_copy_that_waited_for_a_former_primary_removes_no_later_write(cluster: Cluster) -> None:
    source, released = cluster.peer("source"), threading.Event()
    repository = cluster.repository(source)
    source.blobs = {"a": b"1"}
    repository.catch_up(cluster.g2).ok()
    seen = len(source.received("Version"))
    source.version, source.before["Version"] = lambda: "version-2", until(released)
    copy = cluster.run(lambda: repository.catch_up(cluster.g2))
    try:
        eventually(lambda: len(source.received("Version")) > seen, "the copy has begun")
        repository.elect(cluster.g1)
        repository.forward("b", b"2", at=cluster.g2, after="version-1", version="later").ok()
    finally:
        released.set()
    check(not copy.result().is_ok, "a copy succeeded under an outdated epoch")
    check_equal("g2", repository.contents(cluster.g2), {"a": b"1", "b": b"2"})


def a_copy_can_be_interrupted_at_any_time(cluster: Cluster) -> None:
    source, released = cluster.peer("source"), threading.Event()
    repository = cluster.repository(source)
    first = {f"blob-{number}": b"first" for number in range(40)}
    source.blobs = first
    repository.catch_up(cluster.g2).ok()
    for reached in ("Version", "List"):
        # The replica dies in the middle of a copy of another state, whose version is withdrawn then.
        source.blobs, source.version = {f"blob-{number}": b"second" for number in range(20)}, lambda: "second"
        seen = len(source.received(reached))
        source.before[reached] = until(released)
        copy = cluster.run(lambda: repository.catch_up(cluster.g2))
        eventually(lambda reached=reached, seen=seen: len(source.received(reached)) > seen, "the copy has begun")  # type: ignore[misc]
        cluster.g2.kill()
        released.set()
        check(not copy.result().is_ok, "a copy succeeded although its node is dead")
        released.clear()
        del source.before[reached]
        source.blobs, source.version = first, lambda: "version-1"
        cluster.g2.restart()
        repository.catch_up(cluster.g2).ok()
        check_equal("g2", blobs(repository.list_blobs(cluster.g2).ok()), first)


def a_version_is_forgotten_before_the_first_write(cluster: Cluster) -> None:
    source = cluster.peer("source")
    repository = cluster.repository(source)
    source.blobs = {"a": b"1"}
    repository.catch_up(cluster.g2).ok()
    # After that the version is on disk.
    cluster.g2.stop()
    cluster.g2.restart()
    repository.catch_up(cluster.g2).ok()
    check(len(source.received("List")) == 1, "the version was not stored when the node stopped")
    repository.forward("a", b"lost", at=cluster.g2, after="version-1", version="version-2").ok()
    cluster.g2.restart()
    repository.catch_up(cluster.g2).ok()
    check_equal("g2", blobs(repository.list_blobs(cluster.g2).ok()), {"a": b"1"})


def a_quiet_repository_keeps_its_version_after_kill_9(cluster: Cluster) -> None:
    source = cluster.peer("source")
    repository = cluster.repository(source)
    repository.catch_up(cluster.g2).ok()
    repository.forward("a", b"1", at=cluster.g2, after="version-1", version="version-2").ok()
    source.blobs, source.version = {"a": b"1"}, lambda: "version-2"
    # This is about a time: a second without a write.
    threading.Event().wait(2)
    cluster.g2.restart()
    repository.catch_up(cluster.g2).ok()
    check(len(source.received("List")) == 1, "a repository without writes for two seconds was copied after a crash")


def a_removed_replica_has_no_data_but_its_epoch(cluster: Cluster) -> None:
    repository = cluster.repository()
    repository.put("a", b"1", copies=3).by("g1", "g2", "g3")
    former = repository.elect(cluster.g1)
    for _ in range(2):
        repository.remove(cluster.g3).ok()
    repository.put("b", b"2", at=cluster.g3, claim=former).refused("STALE_EPOCH", by="g3")
    latest = cluster.g3.call(FENCE + "ReportLatest", ReportLatestRequest(limit=1)).ok()
    epochs = ReportLatestReply.FromString(latest.replies[0]).epochs
    check(epochs[0].repository == repository.number, f"the epoch of the removed repository is missing: {epochs}")
    check_equal("g3", repository.contents(cluster.g3), {})
    repository.elect(cluster.g1)
    repository.put("b", b"2", copies=3).by("g1", "g2", "g3")
    check_equal("g3", repository.contents(cluster.g3), {"a": b"1", "b": b"2"})
