#!/usr/bin/env python3
"""Kill the leader of PostgreSQL under Patroni while clients write, with synchronous and with asynchronous standbys.

Just before, a node dies and a primary is switched over, and no asynchronous standby receives those commits. The node
returns outdated during the outage. Afterwards another node dies, and the former leader returns.
Fails for failed or slow calls, lost or duplicated writes, and if the new leader has other commits than expected.
"""

import os
import secrets
import shutil
import signal
import subprocess
import time
from collections import Counter
from contextlib import suppress

import grpc

from cluster import (
    AS_POSTGRES,
    HERE,
    NODES,
    TENANT,
    Cluster,
    Failure,
    parser,
    postgres_directory,
    postgres_programs,
    prepared,
    wait,
)
from growth import Clients, Drill

CONFIG = HERE.parents[1] / "packaging/patroni/config.yml"
MACHINES = ["db1", "db2", "db3"]
PORTS = {"postgres": 0, "patroni": 3, "etcd": 6, "peer": 14}  # Of db1, above the cluster's first port.
MODES = ["synchronous", "asynchronous"]
SWITCHED, IDLE = "switched", "idle"
TENANTS = [TENANT, SWITCHED, "tenant-1", "tenant-2"]
ELECTIONS = "SELECT epoch, repository_id, current FROM primary_changes"


class PatroniCluster(Cluster):
    """Its database has three machines, each with etcd, Patroni and PostgreSQL."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.password, self.frozen = secrets.token_hex(), set()

    def address(self, kind, *machines):
        return ",".join(f"127.0.0.1:{self.port + PORTS[kind] + MACHINES.index(machine)}" for machine in machines)

    def patroni_environment(self, machine):
        """The manual's /etc/patroni_env.conf."""
        return {
            "HOME": str(self.folder / machine),
            "PATRONI_NAME": machine,
            "PATRONI_ETCD3_HOSTS": self.address("etcd", *MACHINES),
            "PATRONI_RESTAPI_LISTEN": self.address("patroni", machine),
            "PATRONI_RESTAPI_CONNECT_ADDRESS": self.address("patroni", machine),
            "PATRONI_POSTGRESQL_LISTEN": self.address("postgres", machine),
            "PATRONI_POSTGRESQL_CONNECT_ADDRESS": self.address("postgres", machine),
            "PATRONI_POSTGRESQL_BIN_DIR": str(postgres_programs()),
            "PATRONI_POSTGRESQL_DATA_DIR": str(self.folder / machine / "data"),
            "PATRONI_SUPERUSER_PASSWORD": self.password,
            "PATRONI_REPLICATION_PASSWORD": self.password,
        }

    def start_machine(self, machine):
        client, peer = (f"http://{self.address(kind, machine)}" for kind in ("etcd", "peer"))
        self.spawn(
            f"{machine}-etcd",
            ["etcd"],
            ETCD_NAME=machine,
            ETCD_LISTEN_CLIENT_URLS=client,
            ETCD_ADVERTISE_CLIENT_URLS=client,
            ETCD_LISTEN_PEER_URLS=peer,
            ETCD_INITIAL_ADVERTISE_PEER_URLS=peer,
            ETCD_INITIAL_CLUSTER=",".join(f"{one}=http://{self.address('peer', one)}" for one in MACHINES),
        )
        self.spawn(machine, [*AS_POSTGRES, "patroni", CONFIG.name], **self.patroni_environment(machine))

    def create_database(self):
        shutil.copy(CONFIG, self.folder)
        for machine in MACHINES:
            postgres_directory(self.folder / machine)
            self.start_machine(machine)
        leader = self.wait_for_leader(MACHINES)
        self.wait_for_standbys(leader, synchronous=True)
        self.sql(leader, f"CREATE ROLE quorate LOGIN PASSWORD '{self.password}'", "postgres")
        self.sql(leader, "CREATE DATABASE quorate OWNER quorate", "postgres")
        self.environment["QUORATE_DATABASE__PASSWORD"] = self.password
        return f"""
            database.url = "postgres://quorate@{self.address("postgres", *MACHINES)}/quorate"
            router.hold = "60s"
        """

    def make_asynchronous(self, leader):
        command = ["patronictl", "-c", CONFIG, "edit-config", "--force", "--quiet", "--set=synchronous_mode=false"]
        subprocess.run(
            command, env=os.environ | self.patroni_environment(leader), check=True, stdout=subprocess.DEVNULL
        )
        self.wait_for_standbys(leader, synchronous=False)

    def sql(self, machine, statement, database="quorate", check=True):
        url = f"postgres://postgres@{self.address('postgres', machine)}/{database}?connect_timeout=5"
        command = [postgres_programs() / "psql", "-XAtc", statement, url]
        done = subprocess.run(command, env={"PGPASSWORD": self.password}, capture_output=True, text=True, timeout=60)
        if check and done.returncode:
            raise Failure(f"{machine}, {statement}: {done.stderr}")
        return done.stdout.splitlines()

    def wait_for_leader(self, machines):
        def leaders():
            return [m for m in machines if self.sql(m, "SELECT pg_is_in_recovery()", "postgres", check=False) == ["f"]]

        wait("Patroni has a leader", leaders, interval=1)
        return leaders()[0]

    def wait_for_standbys(self, leader, synchronous):
        states = (
            "SELECT sync_state FROM pg_stat_replication WHERE state = 'streaming' AND replay_lsn > '0/0' ORDER BY 1"
        )
        expected = ["async", "sync" if synchronous else "async"]
        wait(f"the standbys are {expected}", lambda: self.sql(leader, states, "postgres") == expected, interval=1)

    def freeze(self, pids):
        for pid in map(int, pids):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGSTOP)
                self.frozen.add(pid)

    def stall_asynchronous_standbys(self, leader):
        """Freeze the WAL senders: a frozen receiver would later find the commits in its socket."""
        [position] = self.sql(leader, "SELECT pg_current_wal_lsn()")
        lagging = f"SELECT pid FROM pg_stat_replication WHERE flush_lsn < '{position}'"
        wait("the standbys know the tenants", lambda: not self.sql(leader, lagging))
        self.freeze(self.sql(leader, "SELECT pid FROM pg_stat_replication WHERE sync_state = 'async'"))

    def freeze_machine(self, machine):
        postmaster = (self.folder / machine / "data/postmaster.pid").read_text().split()[0]
        self.freeze([self.processes[machine].pid, self.processes[f"{machine}-etcd"].pid, postmaster])
        self.freeze(subprocess.check_output(["pgrep", "--parent", postmaster]).split())

    def kill_frozen(self):
        while self.frozen:
            with suppress(ProcessLookupError):
                os.kill(self.frozen.pop(), signal.SIGKILL)

    def stop(self):
        self.kill_frozen()
        super().stop()
        # PostgreSQL outlives Patroni. A killed one has left its file behind.
        for file in self.folder.glob("db?/data/postmaster.pid"):
            with suppress(subprocess.CalledProcessError):
                self.postgres("pg_ctl", "stop", "-m", "immediate", data=file.parent)


class Promotion(Drill):
    """The steps of the drill."""

    def __init__(self, cluster, clients, synchronous, given):
        super().__init__(cluster, clients)
        self.synchronous, self.silent, self.limit = synchronous, given.silent, given.limit
        self.slow = []

    def wait_for_writes(self):
        """Until each tenant has taken a new write through each router."""
        first, routers = next(self.clients.numbers), len(self.cluster.routers)

        def is_written(notes):
            return len({int(body) % routers for _, body in notes if int(body) > first}) == routers

        wait("all are written", lambda: self.clients.errors or all(map(is_written, self.clients.acknowledged.values())))

    def report(self, step):
        self.wait_for_writes()
        seconds, self.clients.seconds = self.clients.seconds, []
        print(f"  {step}\n    {len(seconds)} writes and reads, longest {max(seconds, default=0):.2f} s", flush=True)
        if self.clients.errors:
            raise Failure(f"{step}: {Counter(self.clients.errors)}")
        if max(seconds) > self.limit:
            self.slow.append(step)

    def kill_primary(self):
        node = self.cluster.primary()
        self.cluster.kill_node(node)
        wait(f"{node} is replaced", lambda: self.cluster.explain().get("primary") not in (None, node))
        self.wait_for_writes()
        return node

    def elect(self, leader):
        """Return the dead node, and the elections that no asynchronous standby has."""
        self.cluster.stall_asynchronous_standbys(leader)
        before = set(self.cluster.sql(leader, ELECTIONS))
        node = self.kill_primary()
        [other] = set(NODES) - {node, self.cluster.explain(SWITCHED)["primary"]}
        self.do("switchover", SWITCHED, f"--to={other}")
        self.report(f"{node} is killed, and a primary is switched over to {other}")
        return node, set(self.cluster.sql(leader, ELECTIONS)) - before

    def promote(self, leader, node, elections):
        start = time.monotonic()
        self.cluster.freeze_machine(leader)
        if not self.silent:
            self.cluster.kill_frozen()
        self.cluster.start_node(node)
        first_call = self.clients.stubs[0].Insert.future(self.clients.pb.Note(), **self.clients.options(IDLE))
        successor = self.cluster.wait_for_leader(set(MACHINES) - {leader})
        print(f"  {leader} is {'frozen' if self.silent else 'killed'}, and {node} returns outdated")
        print(f"  {successor} is promoted after {time.monotonic() - start:.1f} s")
        lost = elections - set(self.cluster.sql(successor, ELECTIONS))
        print(f"  {successor} lacks {len(lost)} of the last {len(elections)} elections")
        if len(elections) < 2 or lost != (set() if self.synchronous else elections):
            raise Failure(f"of the elections {elections}, {successor} lacks {lost or 'none'}")
        try:
            first_call.result()
        except grpc.RpcError as error:
            raise Failure(f"the first call of a tenant, {error.code().name}: {error.details()}") from error
        print(f"  the first call of a tenant, which needs the database, ends after {time.monotonic() - start:.1f} s")
        for tenant in TENANTS:
            self.settle(tenant)
        self.report(f"all replicas are in sync after {time.monotonic() - start:.1f} s")
        return successor

    def run(self):
        leader = self.cluster.wait_for_leader(MACHINES)
        if not self.synchronous:
            self.cluster.make_asynchronous(leader)
        self.add_tenants()
        self.do("repo", "add", IDLE)
        self.clients.start()
        self.report("without faults")
        successor = self.promote(leader, *self.elect(leader))
        node = self.kill_primary()
        self.report(f"{node} is killed, and {self.cluster.primary()} takes over")
        self.cluster.kill_frozen()
        self.cluster.start_node(node)
        wait(f"{node} is healthy", lambda: self.cluster.healthy(node))
        self.cluster.start_machine(leader)
        self.cluster.wait_for_standbys(successor, self.synchronous)
        self.report(f"{node} returns, and {leader} as a standby")
        self.finish()
        print(f"  all replicas have the {sum(map(len, self.clients.acknowledged.values()))} acknowledged writes")
        if self.slow or max(self.clients.seconds, default=0) > self.limit:
            raise Failure(f"calls took more than {self.limit} s: {self.slow or 'the last ones'}")
        if (check := self.cluster.run("check")).returncode:
            raise Failure(f"`check` exits with {check.returncode}:\n{check.stdout}")


def main():
    arguments = parser(__doc__)
    arguments.add_argument("--standbys", choices=MODES, help="default: one after the other")
    arguments.add_argument("--silent", action="store_true", help="freeze the leader, so that no connection is reset")
    arguments.add_argument("--limit", type=float, default=2, help="seconds for a write and its read (%(default)s)")
    given = arguments.parse_args()
    if missing := [program for program in ("patroni", "etcd", "pgrep") if not shutil.which(program)]:
        arguments.error(f"not installed: {', '.join(missing)}")
    logs = given.logs
    for mode in [given.standbys] if given.standbys else MODES:
        print(f"{mode} standbys", flush=True)
        given.logs = logs and logs / mode
        with prepared(given, kind=PatroniCluster) as cluster:
            clients = Clients(cluster, dict.fromkeys(TENANTS, 1))
            try:
                cluster.start()
                Promotion(cluster, clients, mode == "synchronous", given).run()
            finally:
                clients.ended.set()


if __name__ == "__main__":
    main()
