"""For the drills: PostgreSQL, three supervisors with routers and three sidecars, on loopback."""

import argparse
import http.client
import json
import os
import secrets
import shutil
import signal
import socket
import sqlite3
import subprocess
import sys
import tempfile
import time
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from grpc_tools import protoc

HERE = Path(__file__).resolve().parent
NODES = ["g1", "g2", "g3"]
LATER = ["g4", "g5", "g6"]
TENANT = "tenant-7"
# With its argument `user`, Python would fork, which a process with threads of gRPC does not always survive.
AS_POSTGRES = ["setpriv", "--reuid=postgres", "--regid=postgres", "--init-groups"] if os.geteuid() == 0 else []


class Failure(Exception):
    """A promise was broken."""


def wait(what, condition, seconds=180, interval=0.1):
    """Return the seconds until the condition holds."""
    start = time.monotonic()
    while not condition():
        if time.monotonic() - start > seconds:
            raise Failure(f"waited {seconds} s until {what}")
        time.sleep(interval)
    return time.monotonic() - start


def generate(folder):
    """Make the generated modules importable."""
    snapshot = HERE.parents[1] / "proto/quorate/snapshot/v1"
    outputs = [f"--python_out={folder}", f"--grpc_python_out={folder}"]
    if protoc.main(["protoc", f"-I{HERE}", f"-I{snapshot}", *outputs, "notes.proto", "snapshot.proto"]):
        sys.exit("protoc has failed")
    sys.path.append(str(folder))


def postgres_programs():
    return max(Path("/usr/lib/postgresql").glob("*/bin"), key=lambda path: float(path.parent.name))


def postgres_directory(path):
    """Create a directory that PostgreSQL's user owns."""
    path.mkdir()
    if AS_POSTGRES:
        shutil.chown(path, "postgres")


def parser(description):
    """With the arguments that `prepared` needs."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("program", type=lambda name: Path(shutil.which(name) or name).resolve(), help="quorate")
    parser.add_argument("--port", type=int, default=26000, help="the first of 27 ports (%(default)s)")
    parser.add_argument("--logs", type=Path, help="a directory to keep the logs in")
    return parser


@contextmanager
def prepared(given, commands=False, kind=None):
    """Yield a cluster that has not started, and remove it afterwards. A `Failure` ends the program."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="notes-") as folder:
        generate(folder)
        cluster = (kind or Cluster)(given.program, Path(folder), given.port, commands)
        try:
            yield cluster
        except Failure as failure:
            sys.exit(f"FAILED: {failure}\n{cluster.run('status').stdout}{cluster.run('moves').stdout}")
        finally:
            cluster.stop()
            if given.logs:
                given.logs.mkdir(parents=True, exist_ok=True)
                for log in cluster.folder.glob("*.log"):
                    shutil.copy(log, given.logs)
    print("No call failed, and no acknowledged write was lost or duplicated.")


class Cluster:
    """Uses the ports from `port` to `port + 26`."""

    def __init__(self, program, folder, port, commands):
        self.program, self.folder, self.port, self.commands = program, folder, port, commands
        self.processes = {}
        self.routers = [f"127.0.0.1:{port + 10 + i}" for i in (1, 2, 3)]
        self.addresses = {node: f"127.0.0.1:{port + 20 + i}" for i, node in enumerate(NODES + LATER, 1)}
        self.authorization = "Bearer " + secrets.token_hex()
        self.environment = os.environ | {
            "PYTHONPATH": str(folder),
            "NOTES_TOKEN": self.authorization.split()[1],
            "QUORATE_SERVER": str(folder / "s1.sock"),
        }
        (folder / "authorization").write_text(self.authorization)
        (folder / "token").write_text(secrets.token_hex())
        (folder / "import").write_text(f'echo >> "$NODE/imports"; exec {sys.executable} {HERE}/commands.py import "$1"')

    def start(self):
        self.folder.chmod(0o711)
        settings = self.create_database()
        for node in NODES:
            self.start_node(node)
        token = (self.folder / "token").read_text()
        nodes = (f'{{ storage = "{n}", address = "tcp://{self.addresses[n]}", token = "{token}" }}' for n in NODES)
        storage = f'[[virtual_storage]]\nname = "default"\ndefault_replication_factor = 3\nnode = [{", ".join(nodes)}]'
        for i, router in enumerate(self.routers, 1):
            config = self.folder / f"s{i}.toml"
            config.write_text(f"""
                name = "s{i}"
                {settings}
                consensus.expected_supervisors = 3
                server.socket = "{self.folder}/s{i}.sock"
                router.listen = "{router}"
                router.path_key = "x-tenant"
                router.reads = ["/notes.v1.Notes/Export"]
                {storage}
            """)
            self.spawn(f"s{i}", [self.program, "serve", "--config", config])
        wait("the cluster is healthy", lambda: self.run("check").returncode == 0, 60)

    def stop(self):
        for process in self.processes.values():
            with suppress(ProcessLookupError):
                if process.poll() is None:
                    os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        if (self.folder / "postgres/postmaster.pid").exists():
            self.stop_database()
        for node in NODES:
            if self.disk(node).is_mount():
                subprocess.run(["umount", "--lazy", self.disk(node)], check=True)

    def postgres(self, program, *arguments, data="postgres"):
        command = [*AS_POSTGRES, postgres_programs() / program, "-D", self.folder / data, *arguments]
        subprocess.run(command, cwd="/", check=True, stdout=subprocess.DEVNULL)

    def create_database(self):
        """Return the supervisors' settings for it."""
        postgres_directory(self.folder / "postgres")
        self.postgres("initdb", "--auth=trust", "--username=quorate", "--no-sync")
        self.start_database()
        return f'database.url = "postgres://quorate@127.0.0.1:{self.port}/postgres"'

    def start_database(self):
        options = f"-p {self.port} -h 127.0.0.1 -k {self.folder}/postgres"
        self.postgres("pg_ctl", "start", "-l", self.folder / "postgres/log", "-o", options)

    def stop_database(self):
        self.postgres("pg_ctl", "stop", "-m", "immediate")

    def spawn(self, name, command, **environment):
        with (self.folder / f"{name}.log").open("a") as log:
            self.processes[name] = subprocess.Popen(
                command,
                cwd=self.folder,
                stdout=log,
                stderr=log,
                env=self.environment | environment,
                start_new_session=True,
            )

    def disk(self, node):
        """The directory with both the service's data and the sidecar's log."""
        return self.folder / node / "disk"

    def file(self, node, tenant=TENANT):
        return self.disk(node) / f"notes/{tenant}.db"

    def sidecar_arguments(self, node):
        data, address = self.file(node).parent, f"unix://{self.folder / node}/notes.sock"
        flags = {
            "name": node,
            "listen": self.addresses[node],
            "data": self.disk(node) / "quorate",
            "service": address,
            "node-token-file": self.folder / "token",
            "authorization-file": self.folder / "authorization",
        }
        service = [sys.executable, HERE / "faulty.py", "--listen", address, "--data", data]
        if self.commands:
            verbs = ("export", "remove", "digest", "position")
            flags |= {verb: f"{sys.executable} {HERE}/commands.py {verb} {data}" for verb in verbs}
            flags["import"] = f"sh {self.folder}/import {data}"
            service.append("--no-snapshots")
        join = ["--join"] if node in LATER else []
        return ["sidecar", *join, *(f"--{key}={value}" for key, value in flags.items()), "--", *service]

    def start_node(self, node):
        self.disk(node).mkdir(parents=True, exist_ok=True)
        self.spawn(node, [self.program, *self.sidecar_arguments(node)], NODE=str(self.folder / node))

    def stop_node(self, node):
        self.processes[node].terminate()
        self.processes[node].wait(90)

    def kill_node(self, node):
        for which in ("sidecar", "service"):
            with suppress(ProcessLookupError):  # The service ends with its sidecar.
                os.kill(self.pid(node, which), signal.SIGKILL)
        self.processes[node].wait()

    def pid(self, node, which):
        return self.processes[node].pid if which == "sidecar" else int((self.folder / node / "pid").read_text())

    def imports(self):
        """How many imports have begun, on all nodes."""
        return sum(file.stat().st_size for file in self.folder.glob("g?/imports"))

    def run(self, *arguments):
        return subprocess.run([self.program, *arguments], env=self.environment, capture_output=True, text=True)

    def get(self, path):
        """Ask the HTTP API, because a process for each poll would disturb the measurement."""
        with closing(http.client.HTTPConnection("localhost")) as connection:
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.connect(self.environment["QUORATE_SERVER"])
            connection.request("GET", f"/api/v1/{path}")
            return json.load(connection.getresponse()).get("data", {})

    def explain(self, tenant=TENANT):
        return self.get(f"explain?path={tenant}")

    def primary(self):
        return self.explain()["primary"]

    def replica(self):
        primary = self.primary()
        return next(node for node in NODES if node != primary)

    def in_sync(self):
        return self.explain().get("availability", {}).get("copies") == len(NODES)

    def healthy(self, node):
        return any(r["storage"] == node and r["verdict"] == "healthy" for r in self.explain().get("replicas", []))

    def status(self, node):
        """The lines of `status` that name the node."""
        return [" ".join(line.split()) for line in self.run("status").stdout.splitlines() if node in line]

    def query(self, node, statement, tenant=TENANT):
        with closing(sqlite3.connect(f"file:{self.file(node, tenant)}?mode=rw", uri=True, timeout=60)) as db, db:
            return db.execute(statement).fetchall()
