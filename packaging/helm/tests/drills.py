"""The chart with examples/notes: bad values, updates and scaling under writes, and failures. Then the systemd unit."""

import itertools
import json
import os
import re
import shutil
import signal
import socket
import sqlite3
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import grpc
import yaml

from kubelet import ADDRESSES, NETWORK, PORTS, TIMEOUT, Job, Pod, run, wait

HELM = Path(__file__).resolve().parents[1]
SOURCE = HELM.parents[1]
TENANTS = ["a", "b", "c"]
SETTLE = 2
BEGAN = time.monotonic()
# A short time until /readyz reports a database outage.
ENVIRONMENT = {"FEED__FAILSAFE_TTL": "2s"}


def say(text):
    print(f"{time.monotonic() - BEGAN:3.0f} s  {text}", flush=True)


def template(*values, example="notes.yaml", check=True):
    env = json.dumps([{"name": f"QUORATE_{key}", "value": value} for key, value in ENVIRONMENT.items()])
    values = (f"supervisors.env={env}", "nodes.drainSeconds=5", f"settleSeconds={SETTLE}", *values)
    flags = [f"--set-json={value}" if value.endswith("]") else f"--set={value}" for value in values]
    return run("helm", "template", "notes", "quorate", "-n", "shop", "-f", example, *flags, cwd=HELM, check=check)


def render(*values, example="notes.yaml"):
    text = template(*values, example=example).stdout
    return {(o["kind"], o["metadata"]["name"]): o for o in yaml.safe_load_all(text) if o}


class Cluster:
    def __init__(self, binary, root):
        self.binary, self.root, self.processes, self.acknowledged = binary, root, [], []
        self.env = {"PATH": os.environ["PATH"], "PYTHONPATH": f"{root}:{SOURCE}/examples/notes"}
        self.env["PYTHONPYCACHEPREFIX"] = sys.pycache_prefix or str(root)
        protoc = ["-Iexamples/notes", "-Iproto/quorate/snapshot/v1", "notes.proto", "snapshot.proto"]
        outputs = [f"--python_out={root}", f"--grpc_python_out={root}"]
        run(sys.executable, "-m", "grpc_tools.protoc", *protoc, *outputs, cwd=SOURCE)
        # The manual's command, with addresses for the pods' names.
        openssl = re.search(r"^openssl (.*\\\n)*.*", (HELM / "README.md").read_text(), re.MULTILINE)[0]
        addresses = ",".join(f"IP:{address}" for address in ADDRESSES.values())
        run("sh", "-c", openssl.replace("DNS:*.notes-pods.shop.svc.cluster.local", addresses), cwd=root)
        self.certificate, key = (root / "tls.crt").read_text(), (root / "tls.key").read_text()
        self.secrets = {
            "quorate-database": {"url": f"postgres://quorate@{NETWORK}.100:27432/postgres"},
            "quorate-tls": {"tls.crt": self.certificate, "tls.key": key, "ca.crt": self.certificate},
            "notes": {"token": "secret", "authorization": "Bearer secret"},
        }

    def spawn(self, name, command, **options):
        with (self.root / f"{name}.log").open("w") as log:
            options |= {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log, "start_new_session": True}
            self.processes.append(subprocess.Popen(list(command), cwd=self.root, **options))
        return self.processes[-1]

    def start_database(self):
        directories = [os.environ.get("POSTGRES_BIN"), *sorted(Path("/usr/lib/postgresql").glob("*/bin"), reverse=True)]
        initdb = shutil.which("initdb", path=":".join(map(str, filter(None, [*directories, os.environ["PATH"]]))))
        assert initdb, "PostgreSQL's initdb is missing: install it, or set POSTGRES_BIN"
        data, user = self.root / "postgres", "nobody" if os.geteuid() == 0 else None
        data.mkdir()
        if user:
            self.root.chmod(0o711)
            shutil.chown(data, user)
        run(initdb, "--auth=trust", "--username=quorate", "--no-sync", data, user=user, cwd=data)
        (data / "pg_hba.conf").write_text("host all all 127.0.0.0/8 trust\n")
        flags = ["-D", data, "-F", "-h", f"{NETWORK}.100", "-p", "27432", "-k", ""]
        self.database = self.spawn("postgres", [Path(initdb).with_name("postgres"), *flags], user=user)

    def stop(self):
        for process in reversed(self.processes):
            if process.poll() is None:
                # SIGKILL would leave PostgreSQL's shared memory behind.
                os.killpg(process.pid, signal.SIGQUIT if process is self.database else signal.SIGKILL)
            process.wait()

    def quorate(self, line, supervisor=None, check=True):
        supervisor = supervisor or next(pod for pod in self.supervisors if pod.is_endpoint)
        server = supervisor.local("/run/quorate/quorate.sock")
        return run(self.binary, "--server", server, *line.split(), env=self.env, check=check).stdout

    def is_drained(self, pod):
        return json.loads(self.quorate(f"undrain {pod.name} --dry-run -o json"))["data"]["changes"]

    def primaries(self, pod):
        return self.quorate(f"node {pod.name} --primaries -o jsonl")

    def write(self, tenant):
        """Inserts a note on a new connection to one of the Service's endpoints."""
        routers, body = [pod for pod in self.supervisors if pod.is_endpoint], os.urandom(8)
        router = routers[body[0] % len(routers)]
        target, options = f"{router.address}:{PORTS[8480]}", [("grpc.enable_http_proxy", 0)]
        if (router.root / "router").exists():
            channel = grpc.secure_channel(target, grpc.ssl_channel_credentials(self.certificate.encode()), options)
        else:
            channel = grpc.insecure_channel(target, options)
        with channel:
            metadata = [("x-tenant", tenant), ("authorization", "Bearer secret")]
            # The prefix encodes field 3 of `Note`, with 8 bytes.
            channel.unary_unary("/notes.v1.Notes/Insert")(b"\x1a\x08" + body, TIMEOUT, metadata)
        self.acknowledged.append((tenant, body))

    def written(self, tenant):
        return sorted(body for to, body in self.acknowledged if to == tenant)


def stored(pod, tenant):
    with closing(sqlite3.connect(pod.local(f"/data/notes/{tenant}.db"), timeout=TIMEOUT)) as db:
        return sorted(body for (body,) in db.execute("SELECT body FROM notes"))


@contextmanager
def writing(cluster):
    done, failures = threading.Event(), []

    def write():
        tenants = itertools.cycle(TENANTS)
        while not done.wait(0.1):
            try:
                cluster.write(next(tenants))
            except Exception as failure:
                failures.append(failure)

    thread = threading.Thread(target=write, daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
    thread.join()
    assert not failures, failures


def bad_values():
    for value in [
        "nodes.image=",
        "nodes.replicas=2",
        "nodes.replcas=4",
        "nodes.address=tcp://0.0.0.0:1",
        "nodes.fuseResource=example.com/fuse",
        "router.plaintext=false",
        "router.clientCaSecret=clients",
        "router.tcp[0].port=6379",
        "nodes.ready=/healthz",
        "backups.keep=0",
        "backups.schedule=daily",
    ]:
        result = template(value, check=False)
        assert result.returncode and re.split(r"[.=\[]", value)[1] in result.stdout, f"{value}: {result.stdout}"
    say("bad values are rejected by name")


def listeners(*tables: dict) -> str:
    return f"router.tcp={json.dumps(tables)}"


def bad_listeners() -> None:
    good = {"port": 6379, "tls": True}
    for value, error in [
        (listeners({"port": 6379}), "would admit every client"),
        ("router.clientCaSecret=", "would admit every client"),
        ("router.clientCaSecret=,router.tlsSecret=,router.plaintext=true", "tls needs router.tlsSecret"),
        ("router.defaultPath=", "names no repository"),
        (listeners(good, good), "already used by router.tcp[0]"),
        (listeners(good | {"port": 8470}), "already used by the API"),
        (listeners(good | {"port": 65536}), "port"),
        (listeners(good | {"programPort": "ssh"}), "needs {port:ssh}"),
        (listeners(good | {"programAuthenticates": "false"}), "programAuthenticates"),
        ("nodes.ready=redis-cli ping", "nodes.ready must be"),
    ]:
        result = template(value, example="redis.yaml", check=False)
        assert result.returncode and error in result.stdout, f"{value}: {result.stdout}"
    say("unsafe and conflicting listeners are rejected")


def script_fits_former_pods():
    """Kubernetes updates the ConfigMap in running pods, which keep their binary and their arguments."""
    script = render()["ConfigMap", "notes-config"]["data"]["node.sh"]
    # Only new pods pass the argument that leads there.
    script = re.sub(r"await_trial\(\) \{.*?\n\}", "", script, flags=re.DOTALL)
    released = (SOURCE / "server/tests/released/da580a7b/commands.json").read_text()
    unknown = [flag for flag in re.findall(r"--[a-z-]+", script) if f'"{flag}"' not in released]
    assert not unknown, unknown
    assert {"start", "service", "ready", "stop"} <= set(re.findall(r"^(\w+)[ |\w-]*\)$", script, re.MULTILINE))
    say("the nodes' script fits pods of the former release")


def start_pods(cluster: Cluster, objects: dict) -> None:
    cluster.supervisors = [Pod(cluster, objects, "notes-supervisor", i) for i in range(3)]
    cluster.nodes = [Pod(cluster, objects, "notes-node", i) for i in range(3)]
    cluster.start_database()
    for step in (Pod.create, Pod.until_ready):
        for pod in cluster.nodes + cluster.supervisors:
            step(pod)


def install(cluster):
    start_pods(cluster, render())
    # Listeners beyond loopback have stricter rules.
    pod, config = cluster.supervisors[0], cluster.root / "unbound.toml"
    config.write_text((pod.root / "config/quorate.toml").read_text().replace(f"{pod.address}:", "0.0.0.0:"))
    run(cluster.binary, "config", "check", config, env=pod.env)
    for tenant in TENANTS:
        cluster.quorate(f"repo add {tenant} --yes --reason test")
        cluster.write(tenant)
    say("all pods are ready")


def rolling_update(cluster):
    """Both StatefulSets roll at once, as after a change of `image`. The routers also get TLS."""
    objects = render("router.plaintext=false", "router.tlsSecret=quorate-tls")
    for i in (2, 1, 0):
        node, supervisor = cluster.nodes[i], cluster.supervisors[i]
        hook = supervisor.pre_stop()
        assert node.pre_stop().wait(TIMEOUT) == 0
        wait(f"{node.name} has handed over", lambda node=node: not cluster.primaries(node))
        node.terminate()
        cluster.write("a")
        missed = set(cluster.written("a"))
        node.create()
        assert hook.wait(TIMEOUT) == 0
        supervisor.terminate()
        cluster.supervisors[i] = supervisor = Pod(cluster, objects, "notes-supervisor", i)
        supervisor.create()
        supervisor.until_ready()
        assert time.monotonic() >= supervisor.started + SETTLE, f"{supervisor.name} is ready at once"
        node.until_ready()
        assert missed <= set(stored(node, "a")), f"{node.name} is ready before it has caught up"
        assert not cluster.is_drained(node), f"{node.name} is still drained"
        say(f"{node.name} and {supervisor.name} are replaced")


def scale_up(cluster):
    objects = render("nodes.replicas=4")
    objects["StatefulSet", "notes-node"]["spec"]["replicas"] -= 1
    assert objects == cluster.nodes[0].objects, "scaling would restart pods"
    cluster.nodes.append(pod := Pod(cluster, objects, "notes-node", 3))
    pod.create()
    pod.until_ready()
    cluster.quorate(f"repo move c --from notes-node-0 --to {pod.name} --yes --reason test")
    say("a fourth node has joined, and has a replica")


def readiness_sees_a_drain_at_once(cluster):
    """Each supervisor first caches a view in which the node is not drained."""
    pod = cluster.nodes[3]
    Path(pod.local("/run/quorate/caught-up")).unlink()
    Path(pod.local("/run/quorate/started")).write_text(f"{int(time.time()) + TIMEOUT}\n")
    for supervisor in cluster.supervisors:
        cluster.quorate(f"node {pod.name}", supervisor)
    cluster.quorate(f"drain {pod.name} --wait --yes", cluster.supervisors[-1])
    assert not pod.probe("readiness"), f"{pod.name} is ready although it is drained"
    cluster.quorate(f"undrain {pod.name} --yes")
    pod.until_ready()
    say("readiness sees a drain through another supervisor at once")


def crash(cluster):
    crashed, other = cluster.nodes[:2]
    cluster.quorate(f"drain {other.name} --wait --yes")
    crashed.process.kill()
    crashed.process.wait()
    cluster.write("a")
    hook, log = other.pre_stop(), cluster.root / f"{other.name}-preStop.log"
    wait("preStop waits for the crashed node", lambda: "cannot be stopped yet" in log.read_text())
    # A locked file keeps the healthy node from catching up.
    with closing(sqlite3.connect(crashed.local("/data/notes/a.db"), timeout=TIMEOUT)) as db:
        db.execute("BEGIN IMMEDIATE")
        crashed.start()
        event = cluster.root / f"{crashed.name}-readiness.log"
        wait("a lagging node is unready", lambda: not crashed.probe("readiness") and "catching up" in event.read_text())
    crashed.until_ready()
    assert hook.wait(TIMEOUT) == 0
    other.terminate()
    other.create()
    other.until_ready()
    assert cluster.is_drained(other), "the operator's drain has ended"
    say("readiness and preStop wait for a crashed node to catch up, and an operator's drain stays")


def compare(cluster):
    for tenant in TENANTS:
        for pod in cluster.nodes[1:] if tenant == "c" else cluster.nodes[:3]:
            wait(f"{pod.name} has {tenant}", lambda p=pod, t=tenant: stored(p, t) == cluster.written(t))
    say(f"none of {len(cluster.acknowledged)} writes failed, and each is once on three nodes")


def backups(cluster):
    assert ("CronJob", "notes-backup") not in cluster.nodes[0].objects, "it has no volume"
    job = Job(cluster, render("backups.claim=vault", "backups.keep=1"), "notes-backup")
    for _ in range(2):
        job.create()
        assert job.process.wait(TIMEOUT) == 0
    [kept] = [entry for entry in (job.root / "backups").iterdir() if entry.is_dir()]
    cluster.quorate(f"repo restore --all --from {kept} --dry-run")
    say("the CronJob keeps the last backup, which passes the checks of a restore")


def database_outage(cluster):
    cluster.database.send_signal(signal.SIGQUIT)
    for pod in cluster.supervisors:
        wait("/readyz reports the outage", lambda pod=pod: not pod.get("/readyz", "probes", TIMEOUT))
        assert pod.probe("readiness") and pod.probe("liveness"), f"{pod.name} is taken away"
    wait("nodes cannot be evicted", lambda: not cluster.nodes[0].probe("readiness"))
    assert all(pod.probe("liveness") for pod in cluster.nodes), "a node would be restarted"
    say("without the database, routers stay ready and nodes do not")


def files(cluster: Cluster) -> None:
    """The program is the binary's own blob service, which any user can run."""
    command = ["/opt/quorate/quorate", "storage", "--plain", "--name=any", "--listen={listen}", "--data={dir}"]
    values = ["nodes.files=true", "nodes.sidecarArgs=null", "router.defaultPath=main"]
    values.append(f"nodes.command={json.dumps(command)}")
    [container] = render(*values)["StatefulSet", "notes-node"]["spec"]["template"]["spec"]["containers"]
    assert container["securityContext"]["privileged"]

    start_pods(cluster, render(*values, "nodes.fuseResource=example.com/fuse"))
    assert cluster.nodes[0].container["resources"]["limits"] == {"example.com/fuse": 1}
    cluster.quorate("repo add main --yes --reason test")
    target = f"{cluster.supervisors[0].address}:{PORTS[8480]}"
    with grpc.insecure_channel(target, [("grpc.enable_http_proxy", 0)]) as channel:
        key, data = b"\x0a\x01k", b"\x12\x01v"
        # The service needs this key. The router looks for `x-tenant`.
        metadata = [("quorate-path", "main")]
        channel.unary_unary("/quorate.blobs.v1.Blobs/Put")(key + data, TIMEOUT, metadata)
        [primary] = [pod for pod in cluster.nodes if pod.name == cluster.quorate("primary main").split()[0]]
        assert primary.pre_stop().wait(TIMEOUT) == 0
        primary.terminate()
        assert channel.unary_unary("/quorate.blobs.v1.Blobs/Get")(key, TIMEOUT, metadata) == key + data
    say("with nodes.files, a write outlives its primary's pod")


def redis(cluster: Cluster) -> None:
    """Runs redis.yaml. The test's one certificate also serves routers and clients."""
    cluster.secrets["redis-tls"] = cluster.secrets["quorate-tls"]
    cluster.secrets["redis-clients"] = {"ca.crt": cluster.certificate}
    objects = render("nodes.fuseResource=example.com/fuse", example="redis.yaml")
    start_pods(cluster, objects)
    cluster.quorate("repo add main --yes --reason test")
    assert "--ready=redis-cli -e -p {port} ping" in cluster.nodes[0].container["args"]
    [target] = [p["targetPort"] for p in objects["Service", "notes-router"]["spec"]["ports"] if p["port"] == 6379]

    def redis_cli(router: Pod, *words: str) -> str:
        flags = ["-h", router.address, "-p", str(router.port(target)), "--tls", "--cacert", "tls.crt"]
        return run("redis-cli", *flags, *words, cwd=cluster.root, check=False).stdout.strip()

    identity = ["--cert", "tls.crt", "--key", "tls.key"]
    response = redis_cli(cluster.supervisors[0], *identity, "set", "key", "kept")
    assert response == "OK", response
    assert redis_cli(cluster.supervisors[0], "set", "key", "anonymous") != "OK", "a client needs no certificate"

    [primary] = [pod for pod in cluster.nodes if pod.name == cluster.quorate("primary main").split()[0]]
    primary.process.kill()
    primary.process.wait()
    response = redis_cli(cluster.supervisors[1], *identity, "get", "key")
    assert response == "kept", response
    say("Redis serves clients with certificates, and a write outlives its killed pod")


def named_and_low_ports(cluster: Cluster) -> None:
    """Checks the configuration on the volumes of a running supervisor, and starts nothing."""
    ssh = {"programPort": "ssh", "path": "git", "programAuthenticates": True, "proxyProtocol": True, "connections": 50}
    command = 'nodes.command=["server", "{dir}", "{listen}", "{port:ssh}"]'
    objects = render(listeners(ssh | {"port": 22}, ssh | {"port": 2222}), command, example="redis.yaml")
    [node] = objects["StatefulSet", "notes-node"]["spec"]["template"]["spec"]["containers"]
    assert node["args"].count("--expose=ssh") == 1 and "--tcp" not in node["args"], node["args"]

    pod = cluster.supervisors[0]
    context = objects["StatefulSet", "notes-supervisor"]["spec"]["template"]["spec"]["securityContext"]
    assert context["sysctls"] == [{"name": "net.ipv4.ip_unprivileged_port_start", "value": "0"}]
    assert "sysctls" not in pod.spec["securityContext"]

    # The addresses stay, because listeners beyond loopback have stricter rules.
    config = cluster.root / "unbound.toml"
    for rendered in (pod.objects, objects):
        text = rendered["ConfigMap", "notes-config"]["data"]["quorate.toml"]
        config.write_text("0.0.0.0".join(map(pod.local, text.split("0.0.0.0"))))
        run(cluster.binary, "config", "check", config, env=pod.env)
    assert {'port = "ssh"', 'path = "git"', "proxy_protocol = true", "connections = 50"} <= set(text.splitlines())
    say("listeners with named and low ports give a valid configuration")


def systemd_unit(cluster: Cluster, unit: str, **variables: str) -> None:
    """Runs ExecStart with the example's environment file."""

    def read(name):
        text = (HELM.parent / "systemd" / name).read_text().replace("\\\n", "")
        text = re.sub("/(etc|run|var/lib)/quorate-sidecar", str(cluster.root), text)
        text = text.replace("/usr/local/bin/notes-server", "python3 -m service")
        return dict(re.findall(r"^(\w+)=(.*)", text, re.MULTILINE))

    (cluster.root / "token").write_text("secret")
    env = cluster.env | read("sidecar.env") | {"SIDECAR_LISTEN": f"{NETWORK}.101:27305", "NOTES_TOKEN": "secret"}
    env |= {"NOTIFY_SOCKET": str(cluster.root / "notify")} | variables
    command = re.sub(r"\$\{?(\w+)\}?", lambda m: env[m[1]], read(unit)["ExecStart"]).split()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notify:
        notify.bind(env["NOTIFY_SOCKET"])
        notify.settimeout(TIMEOUT)
        process = cluster.spawn("unit", [cluster.binary, *command[1:]], env=env)
        assert b"READY=1" in notify.recv(100)
        if "--service" in command:
            wait("the service listens", (cluster.root / "service.sock").exists)
        process.terminate()
        assert process.wait(TIMEOUT) == 0
    say(f"the command of {unit} starts, notifies and stops")


@contextmanager
def new_cluster() -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory(prefix="chart-") as root:
        cluster = Cluster(sys.argv[1], Path(root))
        try:
            yield cluster
        except BaseException:
            for log in sorted(cluster.root.glob("*.log")):
                print(f"== {log.name}", *log.read_text().splitlines()[-10:], sep="\n")
            raise
        finally:
            cluster.stop()


def main():
    for stop in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop, signal.default_int_handler)
    bad_values()
    bad_listeners()
    script_fits_former_pods()
    with new_cluster() as cluster:
        install(cluster)
        with writing(cluster):
            rolling_update(cluster)
            scale_up(cluster)
        readiness_sees_a_drain_at_once(cluster)
        crash(cluster)
        compare(cluster)
        backups(cluster)
        database_outage(cluster)
        cluster.stop()
        systemd_unit(cluster, "quorate-sidecar.service")
    if os.geteuid() != 0 or not Path("/dev/fuse").exists():
        say("not tested: replicating files needs root and /dev/fuse")
        sys.exit(77)
    with new_cluster() as cluster:
        files(cluster)
        cluster.stop()
        systemd_unit(cluster, "files.conf", SERVICE_COMMAND="true {dir} {listen}")
    with new_cluster() as cluster:
        redis(cluster)
        named_and_low_ports(cluster)


if __name__ == "__main__":
    main()
