"""Before a planned change a supervisor holds new writes back, and waits for those that run."""

from __future__ import annotations

import threading
import time

from api.fence_pb2 import HoldReply
from calls import check, eventually
from cluster import Cluster, Repository, blobs, check_equal
from peer import until


def _idle_ms(repository: Repository) -> int:
    """Begins or renews a drain."""
    reply = HoldReply.FromString(repository.hold(repository.cluster.g1, writes_for_ms=2000, drain=True).ok().replies[0])
    check(reply.writes_held and reply.HasField("writes_idle_ms"), f"expected writes_held and writes_idle_ms: {reply}")
    idle: int = reply.writes_idle_ms
    return idle


def a_drain_lets_running_writes_end_and_holds_new_ones(cluster: Cluster) -> None:
    repository, slow, released = cluster.repository(), cluster.peer("slow"), threading.Event()
    repository.put("a", b"1", replicas=[slow]).by("g1", "slow")
    slow.before["Put"] = until(released)
    try:
        running = cluster.run(lambda: repository.put("running", b"", replicas=[slow], once=True))
        eventually(lambda: len(slow.received("Put")) == 2, "the first write is being forwarded")
        queued = cluster.run(lambda: repository.put("queued", b"", replicas=[slow], once=True))
        # Nothing shows from outside that a write has passed the fence and waits for the lock.
        time.sleep(0.7)
        check(_idle_ms(repository) == 0, "writes_idle_ms must be 0 while a write runs")
        new = cluster.run(lambda: repository.put("new", b"", replicas=[slow], once=True))
        repository.get("a", cluster.g1).ok()
        check(_idle_ms(repository) == 0, "writes_idle_ms must be 0 while a write runs")
    finally:
        since = time.monotonic()
        released.set()
    running.result().by("g1", "slow")
    queued.result().by("g1", "slow")

    def has_been_idle_for_a_second() -> bool:
        idle, longest = _idle_ms(repository), (time.monotonic() - since) * 1000
        check(idle <= min(longest + 1, 1000), f"writes_idle_ms is {idle}, {longest:.0f} ms after a write ran")
        return idle == 1000

    eventually(has_been_idle_for_a_second, "a held write does not count as running", pause=0.05)
    check_equal("g1", blobs(repository.list_blobs(cluster.g1).ok()), {"a": b"1", "running": b"", "queued": b""})
    repository.hold(cluster.g1, for_ms=0).ok()
    check(new.result().is_ok or new.result().reason == "HELD", f"expected OK or HELD: {new.result()}")


def refused_writes_and_reads_do_not_count_as_running(cluster: Cluster) -> None:
    repository = cluster.repository()
    former = repository.elect(cluster.g1)
    eventually(lambda: _idle_ms(repository) == 1000, "a repository without writes is idle")
    repository.put("a", b"1", claim=former).refused("STALE_EPOCH", by="g1")
    repository.list_blobs(cluster.g1).ok()
    check(_idle_ms(repository) == 1000, "a refused write or a read was counted as a write")
    reply = HoldReply.FromString(repository.hold(cluster.g1, writes_for_ms=1).ok().replies[0])
    check(not reply.HasField("writes_idle_ms"), f"writes_idle_ms is only for a drain: {reply}")


def a_drain_is_not_ended_by_another_hold_of_writes(cluster: Cluster) -> None:
    repository = cluster.repository()
    since = time.monotonic()
    _idle_ms(repository)
    for writes_for_ms in (1, 0):
        repository.hold(cluster.g1, writes_for_ms=writes_for_ms).ok()
    write = repository.put("a", b"1", copies=1, timeout=0.3, once=True)
    check(not write.is_ok or write.ended - since >= 2, f"the drain was ended: {write}")
    since = time.monotonic()
    _idle_ms(repository)
    repository.hold(cluster.g1, for_ms=0).ok()
    write = repository.put("a", b"2", copies=1, once=True).ok()
    check(write.ended - since < 1.9, f"`for_ms` 0 must end a drain: {write}")
