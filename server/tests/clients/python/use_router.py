"""A client that calls storage nodes through the router. It knows nothing of quorate but the metadata key.

python3 use_router.py 127.0.0.1:8480 group/busy.git
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import grpc

if TYPE_CHECKING:
    Call = grpc.UnaryUnaryMultiCallable[bytes, bytes]


def main(address: str, path: str) -> None:
    """Write a blob, and read it from each replica."""
    metadata = (("quorate-path", path),)
    key = b"\x0a\x01a"  # field 1 of both requests, as generated code would write it
    with grpc.insecure_channel(address) as channel:
        service = "/quorate.blobs.v1.Blobs"
        put: Call = channel.unary_unary(f"{service}/Put")
        get: Call = channel.unary_unary(f"{service}/Get")
        put(key + b"\x12\x05hello", metadata=metadata, timeout=10)
        for _ in range(3):
            found = get(key, metadata=metadata, timeout=10)
            assert found.endswith(b"hello"), found
        try:
            get(key, metadata=(("quorate-path", "unknown"),), timeout=10)
        except grpc.RpcError as error:
            assert error.code() == grpc.StatusCode.NOT_FOUND, error
            assert "quorate repo add" in str(error.details())
        else:
            sys.exit("an unknown repository was read")
    print("written and read through the router")


if __name__ == "__main__":
    main(*sys.argv[1:])
