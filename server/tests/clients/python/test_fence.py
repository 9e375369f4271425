"""The fence for storage nodes in Python answers as nodes/README.md says.

python3 test_fence.py fence.py
"""

from __future__ import annotations

import importlib.util
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING

import grpc

if TYPE_CHECKING:
    Call = grpc.UnaryUnaryMultiCallable[bytes, bytes]

VALID = {
    "quorate-cluster": "blue",
    "quorate-repository": "7",
    "quorate-epoch": "1.5",
    "quorate-primary": "g1",
}


def refusal(call: Call, **changes: str | None) -> str:
    """Return why a call with these values is refused; empty: it is not."""
    values = VALID | {f"quorate-{key}": value for key, value in changes.items()}
    metadata = tuple((key, value) for key, value in values.items() if value is not None)
    try:
        call(b"", metadata=metadata, timeout=10)
    except grpc.RpcError as error:
        assert error.code() == grpc.StatusCode.FAILED_PRECONDITION, error
        reason = str(error.details())
        trailers = {item.key: item.value for item in error.trailing_metadata() or ()}
        details = trailers["grpc-status-details-bin"]
        assert isinstance(details, bytes)
        assert b"refused_by\x12\x02g2" in details and reason.encode() in details
        return reason
    return ""


def main(file: str) -> None:
    """Start a node with the fence, and call it."""
    spec = importlib.util.spec_from_file_location("fence", file)
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    with tempfile.TemporaryDirectory() as folder:
        fence = module.Fence("g2", str(Path(folder) / "epochs.db"))
        server = grpc.server(ThreadPoolExecutor(2), interceptors=[fence])
        answer: grpc.RpcMethodHandler[bytes, bytes] = grpc.unary_unary_rpc_method_handler(
            lambda _request, _context: b""
        )
        service = grpc.method_handlers_generic_handler("test.Blobs", {"Put": answer})
        server.add_generic_rpc_handlers([fence.service(), service])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
            put: Call = channel.unary_unary("/test.Blobs/Put")
            assert refusal(put, epoch=None) == "MISSING_EPOCH"
            wrong: list[dict[str, str | None]] = [
                {"epoch": "1"},
                {"epoch": "1.99999999999999999999"},
                {"epoch": "0.5"},
                {"repository": "99999999999999999999"},
                {"repository": "seven"},
                {"primary": None},
            ]
            for changes in wrong:
                assert refusal(put, **changes) == "INVALID_METADATA", changes
            assert refusal(put) == ""
            assert refusal(put, epoch="1.4") == "STALE_EPOCH"
            assert refusal(put, primary="g3") == "PRIMARY_CONFLICT"
            assert refusal(put, cluster="red") == "FOREIGN_CLUSTER"
        server.stop(None)
    print("the fence answers as it should")


if __name__ == "__main__":
    main(sys.argv[1])
