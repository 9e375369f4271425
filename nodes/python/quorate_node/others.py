"""How a primary brings the other replicas in sync before a write."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor, as_completed, wait
from concurrent.futures import TimeoutError as FutureTimeoutError
from contextlib import suppress

from .generated.node_pb2 import CatchUpRequest, Repository, Source
from .generated.node_pb2_grpc import NodeStub
from .metadata import CallMetadata, Claim, Peer
from .peers import Connections, Outcome
from .refusal import unavailable
from .replicas import Others, Replica, held

# How long a write waits for replicas that have to catch up first.
CATCH_UP_WITHIN = 1.0
# How long it then waits for those that it does not need. Else they would miss the write, and have to be copied.
CATCH_UP_REST_WITHIN = 0.2


class OtherReplicas:
    """The other replicas of a repository, for one write of its primary."""

    def __init__(self, claim: Claim, call: CallMetadata, connections: Connections, threads: ThreadPoolExecutor) -> None:
        self.claim, self.call, self.connections, self.threads = claim, call, connections, threads
        self.peers = [peer for peer in call.replicas() if peer.storage != claim.primary]
        self.copies = call.copies()
        self._arrived = time.monotonic()

    def prepare(self, replica: Replica) -> None:
        """Let replicas that missed writes catch up if this write needs them. Refuse it if too few are in sync."""
        if replica.others.epoch != self.claim.epoch:
            replica.others = Others(self.claim.epoch)
        missing = [peer for peer in self.peers if not replica.others.is_in_sync(peer.storage, replica.version)]
        in_sync = 1 + len(self.peers) - len(missing)
        # Writes that queued behind a catch-up share its failure, instead of waiting for one each.
        if in_sync < self.copies <= 1 + len(self.peers) and replica.others.catch_up_failed < self._arrived:
            in_sync += len(self._catch_up(missing, replica, self.copies - in_sync))
            if in_sync < self.copies:
                replica.others.catch_up_failed = time.monotonic()
        self._require(in_sync)

    def reconcile(self, replica: Replica) -> list[str]:
        """Let all replicas catch up. Returns the storages that have."""
        if replica.others.epoch != self.claim.epoch:
            replica.others = Others(self.claim.epoch)
        replica.others.versions.clear()
        caught_up = self._catch_up(self.peers, replica, self.copies - 1)
        self._require(1 + len(caught_up))
        return caught_up

    def _require(self, in_sync: int) -> None:
        if in_sync < self.copies:
            text = f"a write to repository {self.claim.repository} needs {self.copies} nodes, and {in_sync} are ready"
            raise unavailable("TOO_FEW_REPLICAS", text)

    def _catch_up(self, missing: list[Peer], replica: Replica, needed: int) -> list[str]:
        """Ask replicas to catch up with this node, until enough have done so. The others go on with it."""
        with held(replica.data_lock, "the write before"):
            replica.refuse_while_copying(self.claim.epoch)
            version = replica.named_version()
        target, path = self.call.text("quorate-primary-address"), self.call.text("quorate-path")
        if not target:
            # The router withholds the address unless this node is up to date, so no replica may copy from it.
            return []
        source = Source(storage=self.claim.primary, target=target, tls=self.connections.are_secure)
        request = CatchUpRequest(repository=Repository(path=path), source=source)
        metadata, others = self.call.for_copy(self.claim, path), replica.others
        deadline = time.monotonic() + CATCH_UP_WITHIN + CATCH_UP_REST_WITHIN

        def catch_up(peer: Peer) -> bool:
            with self.connections.to(peer.target) as connection:
                node = NodeStub(self.connections.task(connection.channel, self.call, metadata, deadline))
                if self.connections.call(peer, connection, self.call, lambda: node.CatchUp(request)) is not Outcome.OK:
                    return False
            others.versions[peer.storage] = version
            others.lagging.discard(peer.storage)
            return True

        calls = {self.threads.submit(catch_up, peer): peer.storage for peer in missing}
        replica.waits_for_others = True
        try:
            with suppress(FutureTimeoutError):
                ended = as_completed(calls, CATCH_UP_WITHIN)
                while needed > 0 and (call := next(ended, None)):
                    needed -= call.result()
                wait(calls, CATCH_UP_REST_WITHIN)
        finally:
            replica.waits_for_others = False
        return [storage for call, storage in calls.items() if call.done() and call.result()]
