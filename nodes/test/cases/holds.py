"""Calls wait for a moment while a primary is moved or a replica is copied."""

from __future__ import annotations

import time

import grpc

from api.fence_pb2 import HoldReply
from calls import Answer, check
from cluster import Cluster, check_equal
from peer import delay

HELD_MS = 800
# Seconds in which a call ends that is not held.
SOON = HELD_MS / 1000 / 2


def _check_held(answer: Answer, since: float, for_ms: int) -> None:
    """A held call may wait, or be refused."""
    if answer.reason == "HELD":
        answer.refused("HELD", by="g1", code=grpc.StatusCode.UNAVAILABLE)
        return
    held = answer.ended - since
    check(held >= for_ms / 1000 - 0.02, f"applied {held:.2f} s after the beginning of a hold for {for_ms} ms: {answer.ok()}")


def a_held_call_is_not_applied_before_the_hold_has_ended(cluster: Cluster) -> None:
    repository = cluster.repository()
    repository.put("a", b"1", copies=1).ok()
    since = time.monotonic()
    repository.hold(cluster.g1, for_ms=HELD_MS).ok()
    write = cluster.run(lambda: repository.put("a", b"2", copies=1, once=True))
    read = cluster.run(lambda: repository.get("a", cluster.g1))
    passes = repository.announce(cluster.g1).ok()
    check(passes.took < SOON, f"calls of the fence are not held: {passes}")
    _check_held(write.result(), since, HELD_MS)
    _check_held(read.result(), since, HELD_MS)
    other = cluster.repository()
    check(other.put("a", b"1", copies=1).ok().took < SOON * 2, "the hold of one repository delays another")


def reads_pass_while_only_writes_are_held(cluster: Cluster) -> None:
    repository = cluster.repository()
    repository.put("a", b"1", copies=1).ok()
    since = time.monotonic()
    reply = HoldReply.FromString(repository.hold(cluster.g1, writes_for_ms=HELD_MS).ok().replies[0])
    check(reply.writes_held, "Hold with writes_for_ms must answer with writes_held")
    write = cluster.run(lambda: repository.put("a", b"2", copies=1, once=True))
    for passes in (repository.get("a", cluster.g1), repository.version(cluster.g1), repository.list_blobs(cluster.g1)):
        check(passes.ok().took < SOON, f"only writes are held: {passes}")
    _check_held(write.result(), since, HELD_MS)


def a_hold_can_be_ended(cluster: Cluster) -> None:
    repository = cluster.repository()
    repository.hold(cluster.g1, for_ms=2000).ok()
    repository.hold(cluster.g1, writes_for_ms=0).ok()
    write = cluster.run(lambda: repository.put("a", b"1", copies=1, timeout=0.3, once=True)).result()
    check(not write.is_ok, "writes_for_ms must not end a hold by for_ms")
    repository.hold(cluster.g1, for_ms=0).ok()
    write = repository.put("a", b"2", copies=1, once=True).ok()
    check(write.took < SOON, f"the hold was ended: {write}")


def a_later_epoch_ends_a_hold(cluster: Cluster) -> None:
    repository = cluster.repository()
    repository.put("a", b"1", copies=1).ok()
    since = time.monotonic()
    repository.hold(cluster.g1, for_ms=2000).ok()
    former = repository.claim
    write = cluster.run(lambda: repository.put("a", b"2", copies=1, claim=former, once=True))
    repository.elect(cluster.g1)
    later = repository.put("b", b"3", copies=1).ok()
    check(later.took < SOON, f"a call under a later epoch is not held: {later}")
    refused = write.result()
    check(refused.reason in ("STALE_EPOCH", "HELD"), f"expected STALE_EPOCH or HELD: {refused}")
    check(refused.ended - since < 1.5, f"the later epoch did not end the hold: {refused}")
    check_equal("g1", repository.contents(cluster.g1), {"a": b"1", "b": b"3"})


def a_hold_lasts_two_seconds_at_most(cluster: Cluster) -> None:
    repository = cluster.repository()
    repository.hold(cluster.g1, for_ms=60_000)
    since = time.monotonic()
    while not (answer := repository.put("a", b"1", copies=1, once=True)).is_ok:
        answer.refused("HELD", by="g1", code=grpc.StatusCode.UNAVAILABLE)
        check(time.monotonic() - since < 3, "held for more than two seconds")
        time.sleep(0.02)
    check(answer.ended - since < 3, f"held for more than two seconds: {answer}")


def a_hold_waits_50_ms_for_calls_in_progress(cluster: Cluster) -> None:
    repository, slow = cluster.repository(), cluster.peer("slow")
    repository.put("a", b"1", replicas=[slow]).by("g1", "slow")
    slow.before["Put"] = delay(0.4)
    write = cluster.run(lambda: repository.put("a", b"2", replicas=[slow]))
    while len(slow.received("Put")) < 2:
        time.sleep(0.001)
    hold = repository.hold(cluster.g1, for_ms=100).ok()
    check(hold.ended < write.result().ok().ended, f"the hold waited for a write that is being forwarded: {hold}")
