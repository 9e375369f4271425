"""What a node must not forget: accepted epochs, recorded writes, and the versions of its data."""

from __future__ import annotations

import queue
import sqlite3
import threading
import time
import uuid
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from concurrent.futures import TimeoutError as FutureTimeoutError
from pathlib import Path
from typing import Any, NamedTuple

from .generated.fence_pb2 import AcceptedEpoch, RecordedWrite, ReportLatestReply, ReportReply
from .metadata import Claim, Epoch
from .refusal import precondition, unavailable

# `examples/fence.py` of earlier versions made the tables `node` and `epochs`, so their columns stay as they are.
TABLES = """
CREATE TABLE IF NOT EXISTS node (log TEXT, cluster TEXT);
CREATE TABLE IF NOT EXISTS epochs
    (repository INTEGER PRIMARY KEY, era INTEGER, number INTEGER, leader TEXT, adopted INTEGER);
CREATE INDEX IF NOT EXISTS highest ON epochs (era, number);
CREATE TABLE IF NOT EXISTS writes (record INTEGER PRIMARY KEY AUTOINCREMENT, repository INTEGER UNIQUE,
    generation INTEGER, era INTEGER, number INTEGER);
CREATE TABLE IF NOT EXISTS versions (repository INTEGER PRIMARY KEY, version TEXT);
"""
# Far longer than an fsync, far shorter than a client waits.
DISK_WITHIN = 5.0
# Time in which supervisors hear what was in the log at the start.
STARTS_FOR = 5.0
# Maximum number of changes in one transaction.
BATCH = 1_000

Rows = list[tuple[Any, ...]]


class _Statement(NamedTuple):
    sql: str
    values: Sequence[object]
    then: Callable[[], None]
    """Runs after the transaction, in the order of the statements."""
    done: Future[Rows]


class Store:
    """An SQLite database with a copy of its epochs in memory: a call under a known epoch does not wait for the disk."""

    def __init__(self, name: str, path: Path) -> None:
        """Open the database, or create it. Fails with OSError if it cannot be used."""
        self._name = name
        try:
            self._database = sqlite3.connect(path, timeout=1, check_same_thread=False, isolation_level=None)
            # Held until the store is closed: a second process would not see this one's epochs.
            self._database.execute("PRAGMA locking_mode = EXCLUSIVE")
            self._database.execute("PRAGMA journal_mode = WAL")
            self._database.execute("PRAGMA synchronous = FULL")
            self._database.executescript(f"BEGIN EXCLUSIVE; {TABLES} COMMIT;")
            if not self._database.execute("SELECT 1 FROM node").fetchone():
                self._database.execute("INSERT INTO node VALUES (?, '')", [str(uuid.uuid4())])
            self._log, self._cluster = self._database.execute("SELECT log, cluster FROM node").fetchone()
            epochs = self._database.execute("SELECT repository, era, number, leader FROM epochs")
            self._epochs = {repository: (Epoch(era, number), leader) for repository, era, number, leader in epochs}
            self.versions: dict[int, str] = dict(self._database.execute("SELECT repository, version FROM versions"))
        except sqlite3.Error as error:
            cause = "another process uses it" if "locked" in str(error) else str(error)
            raise OSError(f"the epoch store {path} cannot be opened: {cause}") from error
        self._highest = max((epoch for epoch, _ in self._epochs.values()), default=None)
        self._started, self._highest_at_start = time.monotonic(), str(self._highest or "")
        self._statements: queue.Queue[_Statement | None] = queue.Queue(BATCH)
        self._thread = threading.Thread(target=self._run, name="quorate-store", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Write what is waiting, and close the database."""
        self._statements.put(None)
        self._thread.join()

    def observe(self, claim: Claim) -> None:
        """Accept a call's claim, or refuse the call. A new epoch is on disk before this returns."""
        if claim.primary == self._name and claim.primary_log not in ("", self._log):
            raise unavailable("DATA_LOST", f"{self._name} has lost its data: its epoch store is a new one")
        if self._is_known(claim):
            return
        if not self._cluster:
            # Only the first one counts.
            self._execute("UPDATE node SET cluster = ? WHERE cluster = ''", [claim.cluster], lambda: self._join(claim))
            self._is_known(claim)
        self._execute(
            "INSERT INTO epochs VALUES (?, ?, ?, ?, ?) ON CONFLICT DO UPDATE"
            " SET era = excluded.era, number = excluded.number, leader = excluded.leader, adopted = excluded.adopted"
            " WHERE (excluded.era, excluded.number) > (era, number)",
            [claim.repository, *claim.epoch, claim.primary, claim.primary == self._name],
            lambda: self._accept(claim),
        )
        self.check(claim)

    def check(self, claim: Claim) -> None:
        """Refuse a call that was accepted if its epoch is outdated by now. Does not wait."""
        if not self._is_known(claim):
            raise RuntimeError("the call was not checked: `interceptors` of grpc.server must contain the node")

    def _is_known(self, claim: Claim) -> bool:
        if self._cluster not in ("", claim.cluster):
            text = f"the call is of cluster {claim.cluster}, this node belongs to {self._cluster}"
            raise precondition("FOREIGN_CLUSTER", text, presented_cluster=claim.cluster, current_cluster=self._cluster)
        epoch, primary = self._epochs.get(claim.repository, (Epoch(0, 0), ""))
        current = {"repository": claim.repository, "current_epoch": epoch, "current_primary": primary}
        if claim.epoch < epoch:
            text = (
                f"epoch {claim.epoch} of repository {claim.repository} is outdated: {epoch} has the primary {primary}"
            )
            raise precondition("STALE_EPOCH", text, presented_epoch=claim.epoch, **current)
        if claim.epoch == epoch and claim.primary != primary:
            text = f"epoch {epoch} of repository {claim.repository} belongs to primary {primary}, not {claim.primary}"
            raise precondition("PRIMARY_CONFLICT", text, presented_primary=claim.primary, **current)
        return claim.epoch == epoch

    def _join(self, claim: Claim) -> None:
        self._cluster = self._cluster or claim.cluster

    def _accept(self, claim: Claim) -> None:
        if claim.epoch > self._epochs.get(claim.repository, (Epoch(0, 0), ""))[0]:
            self._epochs[claim.repository] = (claim.epoch, claim.primary)
            self._highest = max(self._highest or claim.epoch, claim.epoch)

    def report(self) -> ReportReply:
        """Which cluster the node belongs to, and the highest epoch. Does not wait for the disk."""
        report = ReportReply(cluster=self._cluster, highest_epoch=str(self._highest or ""), log=self._log)
        if time.monotonic() - self._started < STARTS_FOR:
            report.highest_epoch_at_start = self._highest_at_start
        return report

    def record_write(self, claim: Claim, generation: int) -> None:
        """Keep that this node has a generation that another replica missed."""
        self._execute("REPLACE INTO writes VALUES (NULL, ?, ?, ?, ?)", [claim.repository, generation, *claim.epoch])

    def latest(self, epochs_below: Epoch | None, writes_below: int, limit: int) -> ReportLatestReply:
        """The latest records, latest first."""
        epochs = self._execute(
            "SELECT repository, era, number, leader FROM epochs WHERE (era, number) < (?, ?)"
            " ORDER BY era DESC, number DESC LIMIT ?",
            [*(epochs_below or Epoch(2**26, 0)), limit],
        )
        writes = self._execute(
            "SELECT record, repository, generation, era, number FROM writes WHERE record < ?"
            " ORDER BY record DESC LIMIT ?",
            [min(writes_below or 2**63 - 1, 2**63 - 1), limit],
        )
        return ReportLatestReply(
            epochs=[AcceptedEpoch(repository=id_, epoch=f"{era}.{n}", primary=of) for id_, era, n, of in epochs],
            writes=[
                RecordedWrite(number=number, repository=id_, generation=generation, epoch=f"{era}.{n}")
                for number, id_, generation, era, n in writes
            ],
        )

    def forget_version(self, repository: int) -> None:
        """Before the data changes: after a crash it is unknown which state it has."""
        if repository in self.versions:
            self._execute("DELETE FROM versions WHERE repository = ?", [repository])
            del self.versions[repository]

    def keep_versions(self, versions: dict[int, str]) -> None:
        """Store the versions of data that does not change at the moment."""
        # First, so that they are forgotten even if the disk answers too late for this call.
        self.versions.update(versions)
        waiting = [self._submit("REPLACE INTO versions VALUES (?, ?)", item) for item in versions.items()]
        for done in waiting:
            self._result(done)

    def _execute(self, sql: str, values: Sequence[object], then: Callable[[], None] = lambda: None) -> Rows:
        return self._result(self._submit(sql, values, then))

    def _submit(self, sql: str, values: Sequence[object], then: Callable[[], None] = lambda: None) -> Future[Rows]:
        done: Future[Rows] = Future()
        try:
            if not self._thread.is_alive():
                raise unavailable("HELD", "the node is stopping")
            self._statements.put(_Statement(sql, values, then, done), timeout=DISK_WITHIN)
        except queue.Full:
            raise unavailable("DISK_FAILED", "the disk of the epoch store does not answer") from None
        return done

    def _result(self, done: Future[Rows]) -> Rows:
        try:
            return done.result(DISK_WITHIN)
        except FutureTimeoutError:
            raise unavailable("DISK_FAILED", "the disk of the epoch store does not answer") from None
        except sqlite3.Error as error:
            raise unavailable("DISK_FAILED", f"the epoch store failed: {error}") from error

    def _run(self) -> None:
        """Execute statements. All that wait are one transaction, so that they share one fsync."""
        is_open = True
        while is_open:
            batch = [self._statements.get()]
            while len(batch) < BATCH and not self._statements.empty():
                batch.append(self._statements.get())
            is_open = None not in batch
            self._commit([statement for statement in batch if statement])
        self._database.close()

    def _commit(self, batch: list[_Statement]) -> None:
        try:
            self._database.execute("BEGIN")
            found = [self._database.execute(statement.sql, statement.values).fetchall() for statement in batch]
            self._database.execute("COMMIT")
        except sqlite3.Error as error:
            if self._database.in_transaction:
                self._database.execute("ROLLBACK")
            for statement in batch:
                statement.done.set_exception(error)
            return
        for statement, rows in zip(batch, found, strict=True):
            statement.then()
            statement.done.set_result(rows)
