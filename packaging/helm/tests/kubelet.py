"""Runs the pods of a rendered chart as processes. Mounts become directories, and DNS names loopback addresses."""

import http.client
import os
import re
import shutil
import subprocess
import time

# Seconds after which a call, hook or wait counts as hung.
TIMEOUT = 120
# Each run has addresses of its own.
NETWORK = f"127.{1 + os.getpid() // 256 % 250}.{os.getpid() % 256}"
HOSTS = [f"notes-{kind}-{i}" for kind in ("supervisor", "node") for i in range(4)]
ADDRESSES = {name: f"{NETWORK}.{i}" for i, name in enumerate(HOSTS, 1)}
PORTS = {2305: 27305, 6379: 27379, 8470: 27470, 8471: 27471, 8480: 27480}
CAPTURE = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}


def run(*command, check=True, **options):
    result = subprocess.run(command, timeout=TIMEOUT, **CAPTURE, **options)
    assert not check or result.returncode == 0, f"{command}: {result.stdout}"
    return result


def wait(what, condition):
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, f"waited {TIMEOUT} s until {what}"
        time.sleep(0.3)


class Pod:
    def __init__(self, cluster, objects, owner, ordinal):
        self.cluster, self.objects, self.name = cluster, objects, f"{owner}-{ordinal}"
        self.address, self.root = ADDRESSES[self.name], cluster.root / self.name
        stateful = objects["StatefulSet", owner]["spec"]
        self.spec = stateful["template"]["spec"]
        [self.container] = self.spec["containers"]
        self.is_endpoint = False
        service = objects["Service", stateful["serviceName"]]["spec"]
        assert service["clusterIP"] == "None" and service["publishNotReadyAddresses"], "names must always resolve"
        self.domain = f"{stateful['serviceName']}.shop.svc.cluster.local"
        labels = stateful["template"]["metadata"]["labels"]
        assert service["selector"].items() <= labels.items()
        assert objects["PodDisruptionBudget", owner]["spec"]["selector"] == {"matchLabels": labels}
        for claim in stateful.get("volumeClaimTemplates", []):
            (self.root / claim["metadata"]["name"]).mkdir(parents=True)
        self.set_environment()

    def set_environment(self):
        self.env = dict(self.cluster.env)
        for variable in self.container["env"]:
            match variable:
                case {"value": value}:
                    value = self.local(value)
                case {"valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}:
                    value = self.name
                case _:
                    source = variable["valueFrom"]["secretKeyRef"]
                    value = self.cluster.secrets[source["name"]][source["key"]]
            self.env[variable["name"]] = value

    def local(self, text, container=None):
        """Replaces paths, hosts and ports, and nothing else."""
        paths = {m["mountPath"]: self.root / m["name"] for m in (container or self.container)["volumeMounts"]}
        paths["/usr/bin/quorate"] = self.cluster.binary
        text = re.sub(rf"(?<!\w)({'|'.join(paths)})\b", lambda m: str(paths[m[0]]), text)
        text = re.sub(rf"([\w-]+)\.{self.domain}:(\d+)", lambda m: f"{ADDRESSES[m[1]]}:{PORTS[int(m[2])]}", text)
        assert ".svc" not in text, f"no pod has this name: {text}"
        return re.sub(r"0\.0\.0\.0:(\d+)", lambda m: f"{self.address}:{PORTS[int(m[1])]}", text)

    def command(self, container):
        words = container["command"] + container.get("args", [])
        if added := container["securityContext"].get("capabilities", {}).get("add"):
            words = ["setpriv", "--bounding-set=" + ",+".join(["-all", *added]).lower(), *words]
        return [self.local(re.sub(r"\$\((\w+)\)", lambda m: self.env[m[1]], word), container) for word in words]

    def create(self):
        for volume in self.spec["volumes"]:
            directory, files = self.root / volume["name"], {}
            if "persistentVolumeClaim" not in volume:
                shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir(parents=True, exist_ok=True)
            if "secret" in volume:
                files = self.cluster.secrets[volume["secret"]["secretName"]]
            elif "configMap" in volume:
                data = self.objects["ConfigMap", volume["configMap"]["name"]]["data"]
                files = {name: self.local(text) for name, text in data.items()}
            for name, text in files.items():
                (directory / name).write_text(text)
        for container in self.spec.get("initContainers", []):
            run(*self.command(container))
        self.start()

    def start(self):
        self.started = time.monotonic()
        self.process = self.cluster.spawn(self.name, self.command(self.container), env=self.env)

    def port(self, name):
        [number] = [p["containerPort"] for p in self.container["ports"] if p["name"] == name]
        return PORTS[number]

    def get(self, path, port, timeout):
        connection = http.client.HTTPConnection(self.address, self.port(port), timeout=timeout)
        try:
            connection.request("GET", path)
            return connection.getresponse().status == 200
        except OSError:
            return False
        finally:
            connection.close()

    def probe(self, kind):
        assert self.process.poll() is None, f"{self.name} has exited"
        probe = self.container.get(f"{kind}Probe")
        if probe and time.monotonic() < self.started + probe.get("initialDelaySeconds", 0):
            return kind == "liveness"
        if probe and "exec" in probe:
            result = run(*map(self.local, probe["exec"]["command"]), env=self.env, check=False)
            (self.cluster.root / f"{self.name}-{kind}.log").write_text(result.stdout)
            return result.returncode == 0
        return not probe or self.get(**probe["httpGet"], timeout=probe.get("timeoutSeconds", 1))

    def until_ready(self):
        wait(f"{self.name} is ready", lambda: all(map(self.probe, ["startup", "liveness", "readiness"])))
        self.is_endpoint = True

    def pre_stop(self):
        self.is_endpoint = False
        command = map(self.local, self.container["lifecycle"]["preStop"]["exec"]["command"])
        return self.cluster.spawn(f"{self.name}-preStop", command, env=self.env)

    def terminate(self):
        self.process.terminate()
        assert self.process.wait(self.spec["terminationGracePeriodSeconds"]) == 0, f"{self.name} has failed to stop"


class Job(Pod):
    def __init__(self, cluster, objects, name):
        self.cluster, self.objects, self.name, self.root = cluster, objects, name, cluster.root / name
        self.domain = cluster.supervisors[0].domain
        self.spec = objects["CronJob", name]["spec"]["jobTemplate"]["spec"]["template"]["spec"]
        [self.container] = self.spec["containers"]
        self.set_environment()
