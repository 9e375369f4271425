"""A client that writes HTTP/2 frames itself, to send what gRPC's clients do not."""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterable

DATA, HEADERS, RST_STREAM, SETTINGS = 0, 1, 3, 4
END_STREAM, END_HEADERS = 1, 4


class Call:
    """One call on a connection of its own."""

    def __init__(self, address: str, method: str, metadata: Iterable[tuple[str, str]]) -> None:
        host, _, port = address.rpartition(":")
        self.socket = socket.create_connection((host, int(port)), timeout=10)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        self.frame(SETTINGS, 0, b"", stream=0)
        request = [(":method", "POST"), (":scheme", "http"), (":path", method), (":authority", address)]
        headers = [*request, ("content-type", "application/grpc"), ("te", "trailers"), *metadata]
        self.frame(HEADERS, END_HEADERS, b"".join(b"\0" + _literal(key) + _literal(value) for key, value in headers))

    def frame(self, kind: int, flags: int, payload: bytes, stream: int = 1) -> None:
        self.socket.sendall(len(payload).to_bytes(3, "big") + struct.pack(">BBI", kind, flags, stream) + payload)

    def send(self, message: bytes, flags: int = 0) -> None:
        self.frame(DATA, flags, struct.pack(">BI", 0, len(message)) + message)

    def reset(self, code: int) -> None:
        self.frame(RST_STREAM, 0, struct.pack(">I", code))

    def wait(self) -> None:
        """Wait for the end of the response."""
        with self.socket.makefile("rb") as frames:
            while True:
                head = frames.read(9)
                frames.read(int.from_bytes(head[:3], "big"))
                if head[3] == HEADERS and head[4] & END_STREAM:
                    return


def _literal(text: str) -> bytes:
    encoded = text.encode()
    assert len(encoded) < 127
    return bytes([len(encoded)]) + encoded
