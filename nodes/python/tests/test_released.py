"""Data and programs of every release keep working.

`STORE_RELEASE=1.2.0 pytest tests/test_released.py` records this version: its files in `tests/stored` of the repository,
and its public API in `tests/public_api` of this package.
"""

from __future__ import annotations

import importlib
import inspect
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
from blobs_pb2 import Blob
from blobs_pb2_grpc import BlobsStub
from cluster import Server, claim, refusal

import quorate_node
from quorate_node.generated.fence_pb2 import RecordWriteRequest, ReportLatestRequest, ReportRequest
from quorate_node.generated.fence_pb2_grpc import FenceStub
from quorate_node.generated.node_pb2 import VersionRequest
from quorate_node.generated.node_pb2_grpc import NodeStub

STORED = Path(__file__).parents[3] / "tests" / "stored"
PUBLIC_API = Path(__file__).parent / "public_api"
RELEASE = os.environ.get("STORE_RELEASE")
CLAIMS = [claim(4, "g1", 1), claim(5, "g1", 2), claim(6, "gü 2", 3)]


def fill(server: Server) -> None:
    """Create rows in every table."""
    fence = FenceStub(server.channel)
    server.put(claim(1, "g1", 1), "first epoch")
    for of in CLAIMS:
        if of.primary == server.name:
            server.put(of, f"blob {of.repository}")
        else:
            versions = (("quorate-after", version(server, of.repository)), ("quorate-version", "forwarded"))
            BlobsStub(server.channel).Put(Blob(key="forwarded"), metadata=of.pairs() + versions, timeout=10)
        fence.RecordWrite(RecordWriteRequest(generation=of.repository * 10), metadata=of.pairs(), timeout=10)


def version(server: Server, repository: int) -> str:
    return NodeStub(server.channel).Version(VersionRequest(), metadata=CLAIMS[repository - 1].pairs()).version


def stored(server: Server) -> str:
    """All that the library keeps, as the node reports it."""
    fence = FenceStub(server.channel)
    report = fence.Report(ReportRequest(), timeout=10)
    latest = fence.ReportLatest(ReportLatestRequest(limit=100), timeout=10)
    lines = [f"log {report.log} cluster {report.cluster} highest epoch {report.highest_epoch}"]
    lines += [f"repository {each.repository} epoch {each.epoch} primary {each.primary}" for each in latest.epochs]
    lines += [f"write {w.number} repository {w.repository} generation {w.generation} {w.epoch}" for w in latest.writes]
    lines += [f"repository {of.repository} version {version(server, of.repository)}" for of in CLAIMS]
    return "\n".join(lines) + "\n"


def test_data_of_this_version_can_be_saved_for_later_versions(tmp_path: Path) -> None:
    server = Server("g1", tmp_path)
    fill(server)
    expected = stored(server)
    server.stop()
    release = STORED / RELEASE / "python" if RELEASE else tmp_path / "release"
    release.mkdir(parents=True)
    shutil.copy(tmp_path / "g1" / "epochs.db", release)
    (release / "expected.txt").write_text(expected, "utf-8")
    read_and_write(release, tmp_path / "copy")


def test_data_of_every_release_opens_and_accepts_writes(tmp_path: Path) -> None:
    releases = sorted(STORED.glob("*/python"))
    assert releases
    for release in releases:
        read_and_write(release, tmp_path / release.parent.name)


def read_and_write(release: Path, folder: Path) -> None:
    shutil.copytree(release, folder / "g1")
    server = Server("g1", folder)
    try:
        assert stored(server) == (release / "expected.txt").read_text("utf-8")
        assert refusal(lambda: server.put(claim(1, "g1", 1), "late"))[1] == "STALE_EPOCH"
        before = version(server, 1)
        assert server.put(CLAIMS[0], "since") == server.put(claim(7, "g1", 4), "since") == ["g1"]
        FenceStub(server.channel).RecordWrite(RecordWriteRequest(generation=11), metadata=CLAIMS[0].pairs())
        written = stored(server)
        assert before not in written and "write 4 repository 1 generation 11" in written and "epoch 1.7" in written
    finally:
        server.stop()
    server = Server("g1", folder)
    try:
        assert stored(server) == written
    finally:
        server.stop()


def signature(name: str, function: object) -> Iterator[str]:
    """One line for each parameter, so that an optional one can be added."""
    assert callable(function)
    found = inspect.signature(function)
    required = [each.name for each in found.parameters.values() if each.default is each.empty]
    yield f"{name}({', '.join(required)}) -> {found.return_annotation}"
    for position, each in enumerate(found.parameters.values()):
        yield f"{name} {'keyword' if each.kind is each.KEYWORD_ONLY else position} {each}"


def public_api(folder: Path) -> Iterator[str]:
    node = quorate_node.Node("g1", folder, catch_up=lambda *_: None, remove=lambda _: None)
    node.close()
    instances = {"Node": node, "Refusal": quorate_node.Refusal(grpc.StatusCode.UNAVAILABLE, "HELD", "text")}
    for name in quorate_node.__all__:
        cls = getattr(quorate_node, name)
        yield from (f"{name} is {base.__name__}" for base in cls.__bases__)
        for member, value in vars(cls).items():
            if member == "__init__" or (not member.startswith("_") and callable(value)):
                yield from signature(f"{name}.{member}", getattr(cls, member))
        if hasattr(cls, "_fields"):
            yield f"{name} fields {', '.join(cls._fields)}"
        if name in instances:
            attributes = vars(instances[name]).items()
            yield from (f"{name}.{key}: {type(value).__name__}" for key, value in attributes if key[0] != "_")
    for module in ("fence_pb2", "node_pb2", "status_pb2"):
        descriptor = importlib.import_module(f"quorate_node.generated.{module}").DESCRIPTOR
        for name, message in descriptor.message_types_by_name.items():
            yield f"generated.{module}.{name}"
            yield from (f"generated.{module}.{name}.{each.name} = {each.number}" for each in message.fields)
        for name, service in descriptor.services_by_name.items():
            stub = getattr(importlib.import_module(f"quorate_node.generated.{module}_grpc"), f"{name}Stub")
            yield from (f"generated.{module}_grpc.{stub.__name__}.{each.name}" for each in service.methods)


def test_the_public_api_of_every_release_is_only_added_to(tmp_path: Path) -> None:
    current = sorted(public_api(tmp_path))
    if RELEASE:
        (PUBLIC_API / f"{RELEASE}.txt").write_text("\n".join(current) + "\n")
    releases = sorted(PUBLIC_API.glob("*.txt"))
    assert releases
    for release in releases:
        if missing := [line for line in release.read_text().splitlines() if line not in current]:
            pytest.fail(f"changed or removed since {release.stem}:\n" + "\n".join(missing))
