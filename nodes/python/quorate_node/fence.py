"""The service quorate.fence.v1.Fence: supervisors tell a node about epochs, and ask what it knows."""

from __future__ import annotations

import grpc

from .copies import Copies
from .generated.fence_pb2 import (
    AnnounceReply,
    AnnounceRequest,
    HoldReply,
    HoldRequest,
    RecordWriteReply,
    RecordWriteRequest,
    ReportLatestReply,
    ReportLatestRequest,
    ReportReply,
    ReportRequest,
)
from .generated.fence_pb2_grpc import FenceServicer
from .holds import Holds, Scope
from .metadata import CallMetadata, Epoch
from .store import Store

# Maximum number of records of each kind in one answer.
LATEST_MAX = 1_000


class Fence(FenceServicer):
    """The node has checked and stored the epoch of each call already, except for those of the reports."""

    def __init__(self, store: Store, holds: Holds, copies: Copies, checks_token: bool) -> None:
        self._store, self._holds, self._copies, self._checks_token = store, holds, copies, checks_token

    def Announce(self, request: AnnounceRequest, context: grpc.ServicerContext) -> AnnounceReply:
        """Answer a new primary."""
        claim = CallMetadata(context.invocation_metadata()).claim()
        return AnnounceReply(epoch=str(claim.epoch), adoption_due=not self._copies.is_current(claim))

    def Hold(self, request: HoldRequest, context: grpc.ServicerContext) -> HoldReply:
        """Hold calls back."""
        claim = CallMetadata(context.invocation_metadata()).claim()
        if not request.HasField("writes_for_ms"):
            self._holds.hold(claim, Scope.ALL, request.for_ms / 1000)
            return HoldReply()
        self._holds.hold(claim, Scope.NEW_WRITES if request.drain else Scope.WRITES, request.writes_for_ms / 1000)
        reply = HoldReply(writes_held=request.writes_for_ms > 0 and not self._holds.is_held(claim, Scope.ALL))
        if request.drain:
            reply.writes_idle_ms = int(self._holds.writes_idle(claim.repository) * 1000)
        return reply

    def Report(self, request: ReportRequest, context: grpc.ServicerContext) -> ReportReply:
        """Name the cluster, the highest epoch and the store."""
        report = self._store.report()
        report.checks_token = self._checks_token
        return report

    def RecordWrite(self, request: RecordWriteRequest, context: grpc.ServicerContext) -> RecordWriteReply:
        """Record which generation this node has."""
        self._store.record_write(CallMetadata(context.invocation_metadata()).claim(), request.generation)
        return RecordWriteReply()

    def ReportLatest(self, request: ReportLatestRequest, context: grpc.ServicerContext) -> ReportLatestReply:
        """Return the latest records."""
        try:
            below = Epoch.parse(request.epochs_below) if request.epochs_below else None
        except ValueError as error:
            text = f"`epochs_below` is {request.epochs_below[:80]!r}, but must be empty or {error}"
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, text)
        return self._store.latest(below, request.writes_below, max(1, min(request.limit, LATEST_MAX)))
