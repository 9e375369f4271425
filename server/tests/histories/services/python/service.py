"""The service of ../../libraries.go with grpcio: service.py DIRECTORY SITUATION."""

import os
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc

GRACE_MS = 300
LIMITS = {
    "size": [("grpc.max_receive_message_length", 64 << 10), ("grpc.max_send_message_length", 16 << 10)],
    "age": [("grpc.max_connection_age_ms", 2000), ("grpc.max_connection_age_grace_ms", GRACE_MS)],
}


def file_of(context: grpc.ServicerContext) -> Path:
    return Path(sys.argv[1], str(dict(context.invocation_metadata())["quorate-path"]))


def hold(file: Path, point: str) -> None:
    while file.with_suffix(point).exists():
        file.with_suffix(".held").touch()
        time.sleep(0.02)


def append(request: bytes, context: grpc.ServicerContext) -> bytes:
    file = file_of(context)
    end = request.index(b"\n") + 1
    hold(file, ".before")
    with file.open("ab", buffering=0) as lines:
        lines.write(request[:end])
        os.fsync(lines)
    hold(file, ".after")
    return request[end:]


def get(_request: bytes, context: grpc.ServicerContext) -> bytes:
    file = file_of(context)
    return file.read_bytes() if file.exists() else b""


def main(situation: str) -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    methods: dict[str, grpc.RpcMethodHandler[bytes, bytes]] = {
        "Append": grpc.unary_unary_rpc_method_handler(append),
        "Get": grpc.unary_unary_rpc_method_handler(get),
    }
    with ThreadPoolExecutor(16) as handlers:
        server = grpc.server(
            handlers,
            [grpc.method_handlers_generic_handler("test.Lines", methods)],
            options=LIMITS.get(situation),
            maximum_concurrent_rpcs=2 if situation == "concurrency" else None,
        )
        server.add_insecure_port("127.0.0.1:5051")
        server.start()
        signal.sigwait([signal.SIGTERM])
        server.stop(None if situation == "immediate" else GRACE_MS / 1000).wait()


if __name__ == "__main__":
    main(sys.argv[2])
