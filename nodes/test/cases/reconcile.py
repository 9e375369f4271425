"""After a write that was not acknowledged, the router has the primary make its replicas equal."""

from __future__ import annotations

import grpc

from calls import check, eventually
from cluster import Cluster, blobs, check_equal
from peer import refusal


def reconcile_makes_the_replicas_equal_and_keeps_the_version(cluster: Cluster) -> None:
    repository = cluster.repository()
    repository.put("a", b"1", copies=3).by("g1", "g2", "g3")
    repository.put("b", b"2", replicas=[cluster.g2]).by("g1", "g2")
    before = repository.version(cluster.g1).ok().replies
    repository.reconcile(copies=3).by("g1", "g2", "g3")
    for server in cluster.servers:
        check_equal(server.name, blobs(repository.list_blobs(server).ok()), {"a": b"1", "b": b"2"})
        check(repository.version(server).ok().replies == before, f"{server.name} has another version than g1 had")


def reconcile_asks_all_replicas_although_none_is_needed(cluster: Cluster) -> None:
    repository, good, bad = cluster.repository(), cluster.peer("good"), cluster.peer("bad")
    repository.put("a", b"1", replicas=[good, bad], copies=3).by("g1", "good", "bad")
    bad.before["CatchUp"] = refusal(grpc.StatusCode.UNAVAILABLE, "NOT_CAUGHT_UP", "bad")
    answer = repository.reconcile(replicas=[good, bad], copies=1).ok()
    is_late = answer.applied == {"g1"} and answer.took >= 0.2
    check(answer.applied == {"g1", "good"} or is_late, f"a replica that is not needed gets 200 ms: {answer}")
    for replica in (good, bad):
        eventually(lambda of=replica: len(of.received("CatchUp")) > 1, f"{replica.name} is asked again")  # type: ignore[misc]
        check(len(replica.received("Put")) == 1, f"a write was forwarded to {replica.name}")
    answer = repository.reconcile(replicas=[good, bad], copies=3)
    answer.refused("TOO_FEW_REPLICAS", by="g1", code=grpc.StatusCode.UNAVAILABLE)


def only_the_current_primary_reconciles(cluster: Cluster) -> None:
    repository = cluster.repository()
    repository.reconcile(at=cluster.g2).refused("NOT_PRIMARY", by="g2")
    repository.announce(cluster.g1, cluster.claim(repository.number, cluster.g2)).ok()
    repository.reconcile().refused("STALE_EPOCH", by="g1")
