"""What the metadata of a call says about it, and which of it reaches other nodes."""

from __future__ import annotations

import grpc

from api.blobs_pb2 import Blob, GetRequest
from calls import BLOBS, Metadata, check
from cluster import Cluster, blobs, check_equal
from peer import Received

OF_CLIENT: Metadata = [
    ("authorization", "Bearer of-a-client"),
    ("x-user", "ann%20b"),
    ("x-role", "reader"),
    ("x-role", "writer"),
    ("x-trace-bin", bytes(range(256))),
]
GITALY = f"Bearer v2.{'0123456789abcdef' * 4}.1700000000"


def a_method_that_the_router_calls_a_read_gets_the_read_check(cluster: Cluster) -> None:
    repository = cluster.repository()
    repository.more = [("quorate-call", "read")]
    answer = cluster.g2.call(BLOBS + "Put", Blob(key="a"), repository.metadata())
    answer.refused("NOT_CAUGHT_UP", by="g2", code=grpc.StatusCode.UNAVAILABLE)


def a_write_that_the_router_calls_a_read_is_refused(cluster: Cluster) -> None:
    repository = cluster.repository()
    said = [("quorate-call", "read")]
    for metadata in (repository.claim.metadata(), repository.write_metadata(cluster.g1, [], copies=1)):
        answer = cluster.g1.call(BLOBS + "Put", Blob(key="a"), [*metadata, *said])
        check(answer.code is grpc.StatusCode.FAILED_PRECONDITION, f"expected FAILED_PRECONDITION: {answer}")
    check_equal("g1", blobs(repository.list_blobs(cluster.g1).ok()), {})


def a_method_that_the_router_calls_a_write_is_held_as_one(cluster: Cluster) -> None:
    repository = cluster.repository()
    repository.put("a", b"1", copies=1).ok()
    metadata = [*repository.write_metadata(cluster.g1, [], copies=1), ("quorate-call", "write")]
    hold = repository.hold(cluster.g1, writes_for_ms=800).ok()
    answer = cluster.g1.call(BLOBS + "Get", GetRequest(key="a"), metadata)
    check(answer.reason == "HELD" or answer.ended - hold.began >= 0.78, f"expected to be held: {answer}")


def nodes_say_what_their_calls_are(cluster: Cluster) -> None:
    peer = cluster.peer("peer")
    cluster.repository().put("a", b"1", replicas=[peer]).by("g1", "peer")
    cluster.repository(peer).catch_up(cluster.g2).ok()
    for method, kind in (("Put", "write"), ("List", "read")):
        said = peer.received(method)[0].values("quorate-call")
        check(said == [kind], f"expected `quorate-call: {kind}` with {method}, not {said}")


def no_replica_copies_from_a_primary_whose_address_is_withheld(cluster: Cluster) -> None:
    repository, replica = cluster.repository(), cluster.peer("replica")
    metadata = [pair for pair in repository.write_metadata(cluster.g1, [replica], 2) if pair[0] != "quorate-primary-address"]
    answer = cluster.g1.call(BLOBS + "Put", Blob(key="a"), metadata)
    check(not answer.is_ok and not replica.received("CatchUp"), f"expected a refusal: {answer}, {replica.calls}")
    read = cluster.g2.call(BLOBS + "Get", GetRequest(key="a"), repository.claim.metadata())
    read.refused("NOT_CAUGHT_UP", by="g2", code=grpc.StatusCode.UNAVAILABLE)


def the_metadata_of_the_client_reaches_the_replicas(cluster: Cluster) -> None:
    repository, replica = cluster.repository(), cluster.peer("replica")
    repository.more = [*OF_CLIENT, ("quorate-call", "write"), ("quorate-read", "primary"), ("grpc-of-a-client", "1")]
    repository.put("a", b"1", replicas=[replica]).by("g1", "replica")
    (forwarded,) = replica.received("Put")
    for key in dict(OF_CLIENT):
        expected = [value for each, value in OF_CLIENT if each == key]
        check(forwarded.values(key) == expected, f"expected `{key}` to be {expected}, not {forwarded.values(key)}")
    for key in ("quorate-read", "quorate-replicas", "quorate-copies", "grpc-of-a-client"):
        check(not forwarded.values(key), f"`{key}` was forwarded")
    for key in ("quorate-call", "quorate-epoch", "quorate-path", "quorate-request-id"):
        check(len(forwarded.values(key)) == 1, f"expected `{key}` once, not {forwarded.values(key)}")


def copies_carry_no_metadata_of_a_client(cluster: Cluster) -> None:
    for call in _calls_for_copies(cluster, OF_CLIENT):
        found = [key for key in dict(OF_CLIENT) if call.values(key)]
        check(not found, f"{call.method} carries {found}")


def copies_carry_no_token_of_a_client_that_begins_like_the_signature_of_gitaly(cluster: Cluster) -> None:
    for call in _calls_for_copies(cluster, [("authorization", "Bearer v2.public.Ym9i")]):
        check(not call.values("authorization"), f"{call.method} carries {call.values('authorization')}")


def copies_pass_on_the_signature_of_gitaly(cluster: Cluster) -> None:
    for call in _calls_for_copies(cluster, [("authorization", GITALY)]):
        check(call.values("authorization") == [GITALY], f"{call.method} carries {call.values('authorization')}")


def a_node_without_a_token_passes_on_the_signature_of_its_caller(cluster: Cluster) -> None:
    signature = f"v2.{'0' * 64}.1700000000"
    repository, replica = cluster.repository(), cluster.peer("replica")
    repository.more = [("quorate-token", signature)]
    repository.put("a", b"1", replicas=[replica]).by("g1", "replica")
    for call in (*replica.received("Put"), *_calls_for_copies(cluster, repository.more)):
        check(call.values("quorate-token") == [signature], f"{call.method} carries {call.values('quorate-token')}")


def _calls_for_copies(cluster: Cluster, more: Metadata) -> list[Received]:
    """The calls of a catch-up before a write, of a copy for a supervisor, and of a copy before a read."""
    peer = cluster.peer("peer")
    written, copied, read = cluster.repository(), cluster.repository(peer), cluster.repository(peer)
    written.more = copied.more = read.more = more
    written.put("a", b"1", replicas=[peer]).by("g1", "peer")
    copied.catch_up(cluster.g2).ok()
    read.becomes_equal(cluster.g2, {"a": b"1"})
    return [call for method in ("CatchUp", "Version", "List") for call in peer.received(method)]
