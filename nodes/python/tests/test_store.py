"""What a node keeps on disk, and when it does not wait for the disk."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from cluster import claim

from quorate_node import Refusal
from quorate_node.metadata import Epoch
from quorate_node.refusal import unavailable
from quorate_node.store import Store


@pytest.fixture
def path(tmp_path: Path) -> Iterator[Path]:
    yield tmp_path / "epochs.db"


def reason(store: Store, number: int, primary: str) -> str:
    try:
        store.observe(claim(number, primary))
    except Refusal as refusal:
        return refusal.reason
    return ""


def test_the_database_of_the_fence_that_users_copied_is_continued(path: Path) -> None:
    """These are the statements of examples/fence.py."""
    with sqlite3.connect(path) as database:
        database.execute("CREATE TABLE IF NOT EXISTS node (log TEXT, cluster TEXT)")
        database.execute(
            "CREATE TABLE IF NOT EXISTS epochs (repository INTEGER PRIMARY KEY, era INTEGER,"
            " number INTEGER, leader TEXT, adopted INTEGER)"
        )
        database.execute("CREATE INDEX IF NOT EXISTS highest ON epochs (era, number)")
        database.execute("INSERT INTO node VALUES ('log-1', 'blue')")
        database.execute("REPLACE INTO epochs VALUES (7, 1, 5, 'g2', 0)")
    database.close()
    store = Store("g1", path)
    report = store.report()
    assert (report.log, report.cluster, report.highest_epoch) == ("log-1", "blue", "1.5")
    assert [reason(store, number, "g2") for number in (4, 5, 6)] == ["STALE_EPOCH", "", ""]
    store.close()
    with sqlite3.connect(path) as database:
        assert database.execute("SELECT * FROM epochs").fetchall() == [(7, 1, 6, "g2", 0)]
    database.close()


def test_a_call_under_a_known_epoch_does_not_wait_for_the_disk(path: Path) -> None:
    store = Store("g1", path)
    store.observe(claim(5, "g1"))
    store.close()
    # The disk is gone, as far as this store is concerned.
    assert reason(store, 5, "g1") == ""
    assert reason(store, 6, "g1") == "HELD"


def test_only_one_of_two_primaries_gets_an_epoch(path: Path) -> None:
    store = Store("g1", path)
    with ThreadPoolExecutor(8) as threads:
        for number in range(1, 30):
            reasons = list(threads.map(lambda primary, of=number: reason(store, of, primary), ["g1", "g2"] * 4))
            assert sorted(reasons) == [""] * 4 + ["PRIMARY_CONFLICT"] * 4
    store.close()


def test_a_folder_has_one_process(path: Path) -> None:
    store = Store("g1", path)
    with pytest.raises(OSError, match=r"epochs\.db cannot be opened: another process uses it"):
        Store("g1", path)
    store.close()
    Store("g1", path).close()


def test_records_are_listed_latest_first(path: Path) -> None:
    store = Store("g1", path)
    for number, repository in enumerate([1, 2, 3, 1], start=1):
        store.observe(claim(number, "g1", repository))
        store.record_write(claim(number, "g1", repository), generation=number * 10)
    latest = store.latest(None, 0, 2)
    assert [(record.repository, record.epoch) for record in latest.epochs] == [(1, "1.4"), (3, "1.3")]
    assert [(record.repository, record.generation) for record in latest.writes] == [(1, 40), (3, 30)]
    rest = store.latest(Epoch.parse(latest.epochs[-1].epoch), latest.writes[-1].number, 2)
    assert [record.repository for record in rest.epochs] == [record.repository for record in rest.writes] == [2]
    store.close()


def test_a_version_whose_write_was_reported_as_failed_is_forgotten(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = Store("g1", path)
    result = store._result

    def fail_after_commit(done: Any) -> None:
        result(done)
        raise unavailable("HELD", "fsync failed")

    with monkeypatch.context() as failing, pytest.raises(Refusal):
        failing.setattr(store, "_result", fail_after_commit)
        store.keep_versions({7: "version-1"})
    store.forget_version(7)
    store.close()
    store = Store("g1", path)
    assert store.versions == {}
    store.close()


def test_a_version_that_is_stored_late_is_forgotten(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = Store("g1", path)
    with monkeypatch.context() as slow:
        slow.setattr("quorate_node.store.DISK_WITHIN", 0)
        with suppress(Refusal):
            store.keep_versions({7: "version-1"})
    store.forget_version(7)
    store.close()
    store = Store("g1", path)
    assert store.versions == {}
    store.close()
