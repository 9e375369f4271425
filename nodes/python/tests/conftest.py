"""Fixtures of all tests."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from blobs import Blobs
from cluster import Server, Start


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Starts a node, which is stopped after the test."""
    servers: list[Server] = []

    def start(name: str, create: Callable[[str, Path], Blobs] = Blobs) -> Server:
        servers.append(Server(name, tmp_path, create))
        return servers[-1]

    yield start
    for server in servers:
        server.stop()
