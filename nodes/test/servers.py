"""The blob servers under test: processes that are started, killed, frozen and restarted."""

from __future__ import annotations

import os
import random
import shutil
import signal
import socket
import subprocess
from pathlib import Path

import grpc

from api.standard_pb2 import HealthCheckRequest, HealthCheckResponse
from calls import CHANNEL_OPTIONS, HEALTH, Answer, Failed, Message, Metadata, call, eventually

START_WITHIN = 30
STOP_WITHIN = 10
# UDP sockets, each of which reserves the TCP port of its number against other runs and other servers of this run.
_reservations: list[socket.socket] = []


def free_port() -> int:
    """A port below those that the system gives to outgoing connections: none of them can take it while its server is dead."""
    for _ in range(1000):
        port = random.SystemRandom().randrange(20000, 32000)
        with socket.socket() as probe, socket.socket(type=socket.SOCK_DGRAM) as reservation:
            try:
                reservation.bind(("127.0.0.1", port))
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            _reservations.append(reservation.dup())
            return port
    raise Failed("no port between 20000 and 32000 is free")


class Process:
    """A program that is killed at the latest when the tests end."""

    def __init__(self, command: list[str], log: Path) -> None:
        self.command, self.log = command, log
        self.environment: dict[str, str] = {}
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def start(self) -> None:
        # Linux then kills it if the tests are killed themselves.
        guard = ["setpriv", "--pdeathsig", "KILL", "--"] if shutil.which("setpriv") else []
        inherited = {name: value for name, value in os.environ.items() if name != "QUORATE_NODE_TOKEN"}
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                [*guard, *self.command],
                env={"GRPC_VERBOSITY": "ERROR", **inherited, **self.environment},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def signal(self, number: signal.Signals) -> None:
        """Signals the process and its children, such as those of `go run`."""
        if self._process is not None and self._process.poll() is None:
            os.killpg(self._process.pid, number)

    def kill(self) -> None:
        self.signal(signal.SIGKILL)
        if self._process is not None:
            self._process.wait(STOP_WITHIN)

    def stop(self) -> None:
        """Ends the process as an operator does, so that it can store what it has in memory."""
        self.signal(signal.SIGTERM)
        if self._process is not None:
            try:
                self._process.wait(STOP_WITHIN)
            except subprocess.TimeoutExpired:
                self.kill()
                raise Failed(f"{self.command} did not stop within {STOP_WITHIN} s after SIGTERM") from None

    def freeze(self) -> None:
        self.signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self.signal(signal.SIGCONT)

    def log_end(self, lines: int = 15) -> str:
        if not self.log.exists():
            return ""
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-lines:])


class Server(Process):
    """A blob server."""

    def __init__(self, command: list[str], name: str, folder: Path) -> None:
        self.name, self.data = name, folder / name
        self.address = f"127.0.0.1:{free_port()}"
        arguments = ["--name", name, "--listen", self.address, "--data", str(self.data)]
        super().__init__([*command, *arguments], folder / f"{name}.log")
        self.channel = grpc.insecure_channel(self.address, options=CHANNEL_OPTIONS)

    def start(self) -> None:
        self.data.mkdir(exist_ok=True)
        super().start()

    def wait(self) -> None:
        """Waits until it serves."""
        eventually(self._serves, f"{self.name} serves", START_WITHIN)

    def _serves(self) -> bool:
        if not self.is_running:
            raise Failed(f"{self.name} has ended instead of serving: {' '.join(self.command)}")
        answer = self.call(HEALTH + "Check", HealthCheckRequest(), timeout=1)
        return answer.is_ok and HealthCheckResponse.FromString(answer.replies[0]).status == HealthCheckResponse.SERVING

    def restart(self, *, empty: bool = False) -> None:
        """Kills it, and starts it again with the old folder or an empty one."""
        self.kill()
        if empty:
            shutil.rmtree(self.data)
        self.start()
        self.wait()

    def call(self, method: str, message: Message, metadata: Metadata | None = None, timeout: float | None = 10) -> Answer:
        return call(self.channel, method, message, metadata or [], timeout)
