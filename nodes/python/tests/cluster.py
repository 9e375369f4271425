"""Nodes for blobs on loopback, and the calls that routers and supervisors make."""

from __future__ import annotations

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import quote

import grpc
from blobs import Blobs
from blobs_pb2 import Blob, ListRequest
from blobs_pb2_grpc import BlobsStub, add_BlobsServicer_to_server

from quorate_node.generated.node_pb2 import CatchUpRequest, Source
from quorate_node.generated.node_pb2_grpc import NodeStub
from quorate_node.generated.status_pb2 import ErrorInfo, Status
from quorate_node.metadata import Claim, Epoch, Pairs

LARGE_MESSAGES = [("grpc.max_receive_message_length", -1)]


class Extended(Blobs):
    """The example, with further methods."""

    def add_to(self, server: grpc.Server) -> None:
        raise NotImplementedError


class Server:
    """A node in this process. It has few threads, because its callers must not be able to use them up."""

    def __init__(self, name: str, folder: Path, create: Callable[[str, Path], Blobs] = Blobs) -> None:
        self.name, self.blobs = name, create(name, folder / name)
        self._server = grpc.server(ThreadPoolExecutor(2), interceptors=[self.blobs.node], options=LARGE_MESSAGES)
        if isinstance(self.blobs, Extended):
            self.blobs.add_to(self._server)
        self.blobs.node.add_to_server(self._server)
        add_BlobsServicer_to_server(self.blobs, self._server)
        self.address = f"127.0.0.1:{self._server.add_insecure_port('127.0.0.1:0')}"
        self._server.start()
        self.channel = grpc.insecure_channel(self.address, LARGE_MESSAGES)

    def stop(self) -> None:
        self.channel.close()
        self._server.stop(1).wait()
        self.blobs.node.close()

    def put(self, claim: Claim, key: str, metadata: Pairs = (), data: bytes = b"", timeout: float = 10) -> list[str]:
        """Write a blob. Returns the storages that applied it."""
        put = BlobsStub(self.channel).Put
        _, call = put.with_call(Blob(key=key, data=data), metadata=(*claim.pairs(), *metadata), timeout=timeout)
        trailers = dict(call.trailing_metadata() or ())
        return str(trailers["quorate-applied"]).split(",")

    def keys(self, claim: Claim) -> list[str]:
        blobs = BlobsStub(self.channel).List(ListRequest(), metadata=claim.pairs(), timeout=10)
        return sorted(blob.key for blob in blobs)

    def catch_up(self, claim: Claim, source: Server, timeout: float = 10) -> None:
        request = CatchUpRequest(source=Source(storage=source.name, target=source.address))
        NodeStub(self.channel).CatchUp(request, metadata=claim.pairs(), timeout=timeout)


Start = Callable[..., Server]


def eventually(condition: Callable[[], object]) -> None:
    """Wait until a condition holds."""
    until = time.monotonic() + 20
    while not condition():
        assert time.monotonic() < until, "the condition did not hold in time"
        time.sleep(0.005)


def claim(number: int, primary: str, repository: int = 7) -> Claim:
    return Claim("blue", repository, Epoch(1, number), primary)


def to(primary: Server, *replicas: Server, copies: int) -> Pairs:
    """The metadata that the router adds to a write."""
    return (
        ("quorate-primary-address", primary.address),
        ("quorate-replicas", ",".join(f"{each.name}={quote(each.address)}" for each in replicas)),
        ("quorate-copies", str(copies)),
    )


def refusal(call: Callable[[], object]) -> tuple[grpc.StatusCode, str, dict[str, str]]:
    """Status, reason and details of a call that must fail."""
    try:
        answer = call()
    except grpc.RpcError as error:
        assert isinstance(error, grpc.Call)
        details = dict(error.trailing_metadata() or ()).get("grpc-status-details-bin", b"")
        assert isinstance(details, bytes)
        info = ErrorInfo()
        for detail in Status.FromString(details).details:
            info.MergeFromString(detail.value)
        return error.code(), info.reason, dict(info.metadata)
    raise AssertionError(f"the call succeeded: {answer}")
