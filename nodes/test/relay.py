"""A TCP relay in front of a node, to play a node that moves to another address."""

from __future__ import annotations

import socket
import threading
from contextlib import suppress


class Relay:
    """Stands for the node in `quorate-replicas`."""

    def __init__(self, name: str, target: str) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.name, self.address = name, f"127.0.0.1:{self._listener.getsockname()[1]}"
        self._port = int(target.rpartition(":")[2])
        self._sockets: list[socket.socket] = []
        self._dead: set[socket.socket] = set()
        self._is_away = False
        threading.Thread(target=self._accept, daemon=True).start()

    def leave(self) -> None:
        """Open connections stay open, but carry nothing ever again. New ones are closed."""
        self._is_away = True
        self._dead.update(self._sockets)

    def come_back(self) -> None:
        self._is_away = False

    def close(self) -> None:
        for each in (self._listener, *self._sockets):
            _shut_down(each)
            each.close()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                near = self._listener.accept()[0]
                if self._is_away:
                    near.close()
                    continue
                far = socket.create_connection(("127.0.0.1", self._port))
                self._sockets += [near, far]
                for ends in ((near, far), (far, near)):
                    ends[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=self._pump, args=ends, daemon=True).start()

    def _pump(self, source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(65536):
                if source not in self._dead:
                    target.sendall(data)
        if source not in self._dead:
            _shut_down(target)


def _shut_down(connection: socket.socket) -> None:
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
