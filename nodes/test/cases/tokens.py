"""A node with a token serves only callers that have it."""

from __future__ import annotations

import hmac
import time

import grpc

from api.fence_pb2 import ReportLatestRequest, ReportReply, ReportRequest
from api.standard_pb2 import HealthCheckRequest
from calls import FENCE, HEALTH, Answer, Metadata, check
from cluster import Cluster, blobs, check_equal
from peer import delay

TOKEN = "s3cret-of-the-nödes"


def _signature(token: str, at: int) -> str:
    return f"v2.{hmac.digest(token.encode(), str(at).encode(), 'sha256').hex()}.{at}"


def _signed(token: str = TOKEN, age: int = 0) -> Metadata:
    return [("quorate-token", _signature(token, int(time.time()) - age))]


def _check_refused(answer: Answer) -> None:
    answer.refused("INVALID_TOKEN", by="g1", code=grpc.StatusCode.UNAUTHENTICATED)


def a_node_with_a_token_refuses_calls_without_a_valid_signature(cluster: Cluster) -> None:
    g1 = cluster.g1
    report = ReportReply.FromString(g1.call(FENCE + "Report", ReportRequest()).ok().replies[0])
    check(not report.checks_token, "a node without a token says that it checks one")
    cluster.restart(g1, QUORATE_NODE_TOKEN=TOKEN)
    report = ReportReply.FromString(g1.call(FENCE + "Report", ReportRequest(), _signed()).ok().replies[0])
    check(report.checks_token, "a node with a token must say `checks_token`")
    repository = cluster.repository()
    for age in (0, 280, -280):
        repository.more = _signed(age=age)
        repository.put("a", b"1", replicas=[], copies=1).by("g1")
    for token, cause in ((TOKEN, "clock_skew"), ("another", None)):
        late = g1.call(FENCE + "Report", ReportRequest(), _signed(token, age=320))
        check(late.info.get("cause") == cause, f"expected the cause {cause}: {late}")
    valid, current = _signed()[0][1], repository.claim
    malformed = (TOKEN.encode().hex(), "", "v2..", valid.replace("v2", "v1"), valid + "0", valid + ".1", valid[:9] + valid[11:])
    wrong = [_signed("another"), _signed(age=320), _signed(age=-320), *([("quorate-token", value)] for value in malformed)]
    wrong.append([("quorate-token", _signature(TOKEN, 2**64 + int(time.time())))])
    # A refused call must not raise the epoch either.
    repository.elect(cluster.g2)
    for metadata in ([], [("authorization", f"Bearer {valid}")], *wrong):
        repository.more = metadata
        for answer in (
            repository.forward("a", b"2", at=g1, after="one", version="two"),
            repository.list_blobs(g1),
            repository.remove(g1),
            repository.catch_up(g1),
            repository.version(g1),
            repository.hold(g1, for_ms=1),
            g1.call(FENCE + "Report", ReportRequest(), metadata),
            g1.call(FENCE + "ReportLatest", ReportLatestRequest(limit=1), metadata),
            g1.call(FENCE + "Announce", ReportRequest(), metadata),
        ):
            _check_refused(answer)
            check(TOKEN not in answer.text and valid.split(".")[1] not in answer.text, f"it shows a secret: {answer}")
    repository.more = _signed()
    check_equal("g1", blobs(repository.list_blobs(g1, current).ok()), {"a": b"1"})
    for metadata in ([], _signed()):
        g1.call(HEALTH + "Check", HealthCheckRequest(), metadata).ok()
    _check_refused(g1.call(HEALTH + "Check", HealthCheckRequest(), _signed("another")))
    _check_refused(g1.call(HEALTH + "Watch", HealthCheckRequest(), _signed("another"), timeout=2))
    check(TOKEN not in g1.log.read_text(errors="replace"), "the log shows the token")


def nodes_with_a_token_sign_their_calls(cluster: Cluster) -> None:
    cluster.restart(cluster.g1, cluster.g2, QUORATE_NODE_TOKEN=TOKEN)
    peer = cluster.peer("peer")
    repository, copied = cluster.repository(), cluster.repository(peer)
    # Old, so that a node which only passes it on is noticed.
    repository.more = copied.more = [*_signed(age=200), ("authorization", "Bearer of-a-client")]
    # g3 has no token yet, as in the middle of a rollout.
    repository.put("a", b"1", copies=3).by("g1", "g2", "g3")
    peer.before["Put"] = delay(1)
    repository.put("b", b"2", replicas=[peer]).by("g1", "peer")
    copied.catch_up(cluster.g2).ok()
    check(peer.received("Put")[0].values("authorization") == ["Bearer of-a-client"], "`authorization` was changed")
    for call in peer.calls:
        values = call.values("quorate-token")
        check(len(values) == 1, f"expected one `quorate-token` with {call.method}, not {values}")
        at = int(str(values[0]).rpartition(".")[2])
        check(values == [_signature(TOKEN, at)] and abs(time.time() - at) < 100, f"{call.method} is not signed: {values}")
