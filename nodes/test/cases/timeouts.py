"""The table of timeouts, and how long writes wait for replicas. These cases run at the same time, the longest first.

The wait for the data lock is missing: the blob servers have no write that holds it for long.
"""

from __future__ import annotations

import itertools
import threading
import time

import grpc

from calls import check, check_took, eventually
from cluster import Cluster, Repository, blobs, check_equal
from peer import Peer, delay, refusal, until

UNAVAILABLE = grpc.StatusCode.UNAVAILABLE


def _in_sync(cluster: Cluster, *names: str) -> tuple[Repository, list[Peer]]:
    """A repository on g1 with scripted replicas that have applied its only write."""
    repository, peers = cluster.repository(), [cluster.peer(name) for name in names]
    repository.put("a", b"0", replicas=peers, copies=1 + len(peers)).by("g1", *names)
    for peer in peers:
        peer.calls.clear()
    return repository, peers


def a_copy_has_no_deadline_while_its_source_responds_to_pings(cluster: Cluster) -> None:
    source = cluster.peer("source")
    source.blobs, source.before["List"] = {"a": b"1"}, delay(12)
    repository = cluster.repository(source)
    repository.catch_up(cluster.g2, timeout=30).ok()
    check_equal("g2", blobs(repository.list_blobs(cluster.g2).ok()), {"a": b"1"})
    left = source.received("List")[0].time_left
    check(left > 365 * 86400, f"the copy has a deadline, in {left:.0f} s")


def a_copy_from_a_silent_source_is_cancelled_after_10_s(cluster: Cluster) -> None:
    source = cluster.peer("source")
    source.hang("List", "Report")
    answer = cluster.repository(source).catch_up(cluster.g2, timeout=30)
    check(not answer.is_ok, f"expected a failure: {answer}")
    check_took("the copy", answer.took, 10, 15)


def a_source_has_10_s_for_its_version(cluster: Cluster) -> None:
    source = cluster.peer("source")
    source.hang("Version")
    answer = cluster.repository(source).catch_up(cluster.g2, timeout=30)
    check(not answer.is_ok, f"expected a failure: {answer}")
    check_took("the copy", answer.took, 10, 15)


def a_write_waits_10_s_for_the_write_lock(cluster: Cluster) -> None:
    repository, (slow,) = _in_sync(cluster, "slow")
    released = threading.Event()
    slow.before["Put"] = until(released, 30)
    try:
        first = cluster.run(lambda: repository.put("a", b"1", replicas=[slow], timeout=30))
        eventually(lambda: slow.received("Put"), "the first write is being forwarded")
        second = repository.put("a", b"2", replicas=[slow], timeout=30, once=True)
    finally:
        released.set()
    check_took("the second write", second.refused("HELD", by="g1", code=UNAVAILABLE).took, 10, 15)
    first.result().by("g1", "slow")


def a_write_waits_for_a_slow_replica_that_it_needs(cluster: Cluster) -> None:
    repository, (slow,) = _in_sync(cluster, "slow")
    slow.before["Put"] = delay(4)
    slow.before["Report"] = refusal(grpc.StatusCode.UNAUTHENTICATED, "INVALID_TOKEN", "slow")
    write = repository.put("a", b"1", replicas=[slow], timeout=20).by("g1", "slow")
    (forwarded,), pings = slow.received("Put"), slow.received("Report")
    check(len(pings) >= 3, f"expected a ping each half second, not {len(pings)} in 4 s")
    check_took("the time until the first ping", pings[0].at - write.began, 0.5, 3)
    check_took("the pause between pings", min(b.at - a.at for a, b in itertools.pairwise(pings)), 0.5, 0.95)
    check(all(ping.connection != forwarded.connection for ping in pings), "pings share their connection with data")


def a_forwarded_write_has_the_deadline_of_its_client(cluster: Cluster) -> None:
    repository, (replica,) = _in_sync(cluster, "replica")
    for timeout, expected in ((20, 20), (3600, 3600), (None, 300)):
        write = repository.put("a", b"1", replicas=[replica], timeout=timeout).by("g1", "replica")
        # gRPC rounds timeouts up to three digits.
        check_took(
            "the forwarded call's timeout", replica.received("Put")[-1].time_left, expected - write.took, expected * 1.05
        )


def a_forwarded_write_has_at_least_the_grace(cluster: Cluster) -> None:
    repository, (replica,) = _in_sync(cluster, "replica")

    def is_forwarded() -> bool:
        write = repository.put("a", b"1", replicas=[replica], timeout=0.25)
        if not write.is_ok or not replica.received("Put"):
            return False
        call = replica.received("Put")[-1]
        check_took("the forwarded call's timeout", call.at + call.time_left - write.began, 0.5, 2)
        return True

    eventually(is_forwarded, "a write with a short deadline succeeds", 10)


def a_silent_replica_is_given_up_1_5_s_after_the_first_ping(cluster: Cluster) -> None:
    repository, (silent,) = _in_sync(cluster, "silent")
    silent.hang("Put", "Report")
    check_took("the write", repository.put("a", b"1", replicas=[silent], timeout=20).by("g1").took, 2, 5)


def a_replica_that_is_not_needed_has_half_a_second(cluster: Cluster) -> None:
    repository, (slow,) = _in_sync(cluster, "slow")
    slow.hang("Put")
    check_took("the write", repository.put("a", b"1", replicas=[slow], copies=1, timeout=20).by("g1").took, 0.5, 2.5)
    eventually(lambda: slow.abandoned, "the call to the replica is cancelled")


def the_grace_grows_with_the_time_that_the_write_has_taken(cluster: Cluster) -> None:
    repository, (needed, slow) = _in_sync(cluster, "needed", "slow")
    needed.before["Put"] = delay(1)
    slow.hang("Put")
    check_took("the write", repository.put("a", b"1", replicas=[needed, slow], timeout=30).by("g1", "needed").took, 2.5, 7)


def the_grace_is_at_most_half_the_time_that_the_client_has_left(cluster: Cluster) -> None:
    repository, (needed, slow) = _in_sync(cluster, "needed", "slow")
    needed.before["Put"] = delay(3)
    slow.hang("Put")
    check_took("the write", repository.put("a", b"1", replicas=[needed, slow], timeout=6).by("g1", "needed").took, 4.5, 6)


def a_write_ends_as_soon_as_too_few_replicas_are_left(cluster: Cluster) -> None:
    repository, (slow, failing) = _in_sync(cluster, "slow", "failing")
    slow.hang("Put")
    failing.before["Put"] = refusal(grpc.StatusCode.FAILED_PRECONDITION, "OUTDATED_REPLICA", "failing")
    check_took("the write", repository.put("a", b"1", replicas=[slow, failing], copies=3, timeout=20).by("g1").took, 0, 3)


def a_lagging_replica_gets_one_write_at_a_time_with_the_grace_as_its_deadline(cluster: Cluster) -> None:
    repository, (slow,) = _in_sync(cluster, "slow")
    slow.hang("Put")

    def write() -> bool:
        repository.put("a", b"1", replicas=[slow], copies=1, timeout=30).by("g1")
        return len(slow.received("Put")) >= 5

    began = time.monotonic()
    eventually(write, "the replica gets further writes", 15, 0.05)
    # The first was awaited for its grace, and the next three have timed out.
    check_took("five writes to the replica", slow.received("Put")[4].at - began, 2, 15)
    for call in slow.received("Put")[1:]:
        check_took("the timeout of a write to a lagging replica", call.time_left, 0, 5)


def replicas_have_a_second_to_catch_up(cluster: Cluster) -> None:
    repository, slow = cluster.repository(), cluster.peer("slow")
    slow.hang("CatchUp")
    answer = repository.put("a", b"1", replicas=[slow], once=True)
    check_took("the write", answer.refused("TOO_FEW_REPLICAS", by="g1", code=UNAVAILABLE).took, 1, 3)


def replicas_that_are_not_needed_have_200_ms_more_to_catch_up(cluster: Cluster) -> None:
    needed, slow = cluster.peer("needed"), cluster.peer("slow")
    slow.hang("CatchUp")
    waits = []
    for _ in range(4):
        cluster.repository().put("a", b"1", replicas=[needed, slow]).ok()
        waits.append(needed.received("Put")[-1].at - needed.received("CatchUp")[-1].at)
    check_took("the shortest wait", min(waits), 0.2, 0.7)


def a_read_starts_the_next_copy_200_ms_after_a_failed_one(cluster: Cluster) -> None:
    source = cluster.peer("source")
    source.before["Version"] = refusal(UNAVAILABLE, "HELD", "source")
    repository = cluster.repository(source)

    def read() -> bool:
        repository.get("a", cluster.g3).refused("NOT_CAUGHT_UP", by="g3", code=UNAVAILABLE)
        return len(source.received("Version")) >= 6

    eventually(read, "reads start further copies", 15, 0.03)
    check_took("the shortest pause", min(b.at - a.at for a, b in itertools.pairwise(source.received("Version"))), 0.2, 0.7)


def a_hold_lasts_2_s_from_its_renewal(cluster: Cluster) -> None:
    repository = cluster.repository()
    repository.announce(cluster.g1).ok()
    repository.hold(cluster.g1, writes_for_ms=2000).ok()

    def write() -> float:
        while not (answer := repository.put("a", b"1", replicas=[], copies=1, once=True)).is_ok:
            answer.refused("HELD", by="g1", code=UNAVAILABLE)
            check(answer.ended - began < 10, "the hold does not end")
            time.sleep(0.05)
        return answer.ended

    began = time.monotonic()
    written = cluster.run(write)
    # The write must be waiting when the hold is renewed.
    time.sleep(0.5)
    renewal = repository.hold(cluster.g1, writes_for_ms=60_000).ok()
    check_took("the hold", written.result() - renewal.began, 2, 4.5)


def the_response_to_a_hold_waits_50_ms(cluster: Cluster) -> None:
    repository, (slow,) = _in_sync(cluster, "slow")
    released = threading.Event()
    slow.before["Put"] = until(released)
    try:
        write = cluster.run(lambda: repository.put("a", b"1", replicas=[slow], timeout=20))
        eventually(lambda: slow.received("Put"), "the write is being forwarded")
        check_took("the quickest hold", min(repository.hold(cluster.g1, for_ms=500).ok().took for _ in range(4)), 0.05, 0.45)
    finally:
        released.set()
    write.result().by("g1", "slow")
