"""The state of this node's data: one replica for each repository."""

from __future__ import annotations

import time
import uuid
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager
from threading import BoundedSemaphore, Lock

import grpc

from .metadata import Epoch
from .refusal import unavailable
from .store import Store

# How long a call waits for the write lock, and for the data lock.
LOCK_WITHIN = 10.0
# Maximum number of versions that are stored together.
KEPT_AT_ONCE = 500
# Number of writes to one repository that can always queue. Each needs a thread.
QUEUED_MAX = 16


class Copy:
    """A copy in progress, under one epoch."""

    def __init__(self, epoch: Epoch) -> None:
        self.epoch, self.began = epoch, time.monotonic()
        self.done: Future[None] = Future()
        self.source: grpc.Channel | None = None
        self.cancelled_because = ""
        """Empty unless it was cancelled."""

    def cancel(self, because: str = "a later epoch has begun") -> None:
        """End the calls to the source, and so the copy."""
        self.cancelled_because = because
        if self.source:
            self.source.close()


class Others:
    """What a primary knows about the other replicas of a repository. Nothing is known when an epoch begins."""

    def __init__(self, epoch: Epoch) -> None:
        self.epoch = epoch
        self.versions: dict[str, str] = {}
        """Of each storage that has applied a write, or has caught up."""
        self.lagging: set[str] = set()
        """Storages whose last write was cancelled or timed out. Writes do not wait for them."""
        self.unawaited: set[str] = set()
        """Lagging storages to which a write is on its way. They get one at a time."""
        self.catch_up_failed = float("-inf")
        """When a write last waited in vain for replicas to catch up."""

    def is_in_sync(self, storage: str, version: str) -> bool:
        """Whether a write can count on this storage, if the primary has this version."""
        return bool(version) and self.versions.get(storage) == version and storage not in self.lagging


class Replica:
    """This node's data of one repository."""

    def __init__(self, repository: int, version: str) -> None:
        self.repository = repository
        self.write_lock = Lock()
        """Orders the writes of a primary. Held while they are forwarded."""
        self.data_lock = Lock()
        """Held while the data or one of the fields below changes, and never while another node is called."""
        self.version = version
        """Empty while the state of the data has no name."""
        self.changed = 0.0
        """When the data changed last."""
        self.copy: Copy | None = None
        self.is_copying = False
        """Whether the data is about to be replaced. A copy first asks whether it has to be."""
        self.caught_up_under: Epoch | None = None
        """The last epoch under which this replica had the primary's data. Reads need that."""
        self.next_copy = 0.0
        """When a read may start a copy again."""
        self.others = Others(Epoch(0, 0))
        """Changed with the write lock."""
        self.waits_for_others = False
        """Whether the first of the waiting writes waits for replicas that catch up."""
        self._queued = BoundedSemaphore(QUEUED_MAX)

    @contextmanager
    def writing(self, overflow: BoundedSemaphore) -> Iterator[None]:
        """Hold the write lock. Each queued write takes a thread, so few may wait, and fewer behind a catch-up."""
        queues = (self._queued,) if self.waits_for_others else (self._queued, overflow)
        place = next((queue for queue in queues if queue.acquire(blocking=False)), None)
        if place is None:
            raise unavailable("HELD", f"too many writes to repository {self.repository} wait already")
        try:
            with held(self.write_lock, "the writes before"):
                yield
        finally:
            place.release()

    def named_version(self) -> str:
        """The version. Data without one gets a new one."""
        self.version = self.version or new_version()
        return self.version

    def refuse_while_copying(self, epoch: Epoch) -> None:
        """Refuse a call while the data is replaced. A copy under an earlier epoch is useless by now, so it is ended."""
        if self.copy and self.is_copying:
            if self.copy.epoch < epoch:
                self.copy.cancel()
            raise unavailable("HELD", f"repository {self.repository} is being copied to this node")


def new_version() -> str:
    """A random name."""
    return uuid.uuid4().hex


@contextmanager
def held(lock: Lock, what: str) -> Iterator[None]:
    """Hold a lock. Refuse the call if that takes too long."""
    if not lock.acquire(timeout=LOCK_WITHIN):
        raise unavailable("HELD", f"{what} did not end within {LOCK_WITHIN:.0f} s")
    try:
        yield
    finally:
        lock.release()


class Replicas:
    """All replicas of this node. Their versions are on disk while the data does not change."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._replicas: dict[int, Replica] = {}
        self._without_stored_version: dict[int, Replica] = {}

    def of(self, repository: int) -> Replica:
        """This node's replica of the repository, which may be empty."""
        known = self._replicas.get(repository)
        # Of two threads, one stores its new object and both get it.
        return known or self._replicas.setdefault(
            repository, Replica(repository, self._store.versions.get(repository, ""))
        )

    def cancel_copies(self) -> None:
        """End all copies in progress."""
        for replica in list(self._replicas.values()):
            with replica.data_lock:
                if replica.copy:
                    replica.copy.cancel("the node is stopping")

    def begin_change(self, replica: Replica) -> None:
        """Call it, with the data lock, before the data changes."""
        replica.changed = time.monotonic()
        self._without_stored_version[replica.repository] = replica
        self._store.forget_version(replica.repository)

    def keep_versions(self, unchanged_for: float) -> None:
        """Store the versions of data that has not changed for so many seconds."""
        before = time.monotonic() - unchanged_for
        quiet = [replica for replica in list(self._without_stored_version.values()) if replica.changed <= before]
        for start in range(0, len(quiet), KEPT_AT_ONCE):
            with ExitStack() as locks:
                versions = {}
                for replica in quiet[start : start + KEPT_AT_ONCE]:
                    if replica.data_lock.acquire(blocking=False):
                        locks.callback(replica.data_lock.release)
                        if replica.version and not replica.is_copying and replica.changed <= before:
                            versions[replica.repository] = replica.version
                self._store.keep_versions(versions)
                for repository in versions:
                    del self._without_stored_version[repository]
