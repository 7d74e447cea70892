"""A namespace of the test cluster, with the commands that the scenarios run in it."""

from __future__ import annotations

import base64
import contextlib
import json
import os
import re
import secrets
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Self

ROOT = Path(__file__).resolve().parents[2]
DIR = Path(os.environ["IN_TEST_CLUSTER"])
CHART = ROOT / "deploy/helm/leasemq"
VERSION = re.findall(r"appVersion: (.*)", (CHART / "Chart.yaml").read_text())[0]
REGISTRY = "registry.example.com"
MACHINES = ["n1", "n2", "n3"]
VOLUMES_PER_MACHINE = 6
SMALL = "resources.requests.cpu=50m"  # leaves room on machines that have only two cores


class Failure(Exception):
    """A scenario has found something wrong."""


def expect(is_right: object, otherwise: str) -> None:
    if not is_right:
        raise Failure(otherwise)


def run(*command: object, stdin: str = "", fails: bool = False, cwd: Path | None = None) -> str:
    """Returns the standard output of a command that must succeed, or all output of one that must fail."""
    done = subprocess.run([*map(str, command)], input=stdin, capture_output=True, text=True, timeout=600, cwd=cwd)
    said = done.stdout + done.stderr
    expect(bool(done.returncode) == fails, f"exit code {done.returncode}: {' '.join(map(str, command))}\n{said}")
    return said if fails else done.stdout


def wait_until(what: str, is_true: Callable[[], object], seconds: float = 180) -> None:
    deadline = time.monotonic() + seconds
    while not is_true():
        expect(time.monotonic() < deadline, f"waited {seconds} s until {what}")
        time.sleep(0.5)


def apply(*objects: dict[str, Any]) -> None:
    run("kubectl", "apply", "-f", "-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))


def on_machine(machine: str, *command: str) -> str:
    return run(ROOT / "bench/kubernetes/cluster", "on", DIR, machine, *command)


def add_volumes() -> None:
    """Stands in for a provisioner. The volumes are local ones, because a hostPath ignores fsGroup."""
    default = {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
    objects: list[dict[str, Any]] = [
        {
            "apiVersion": "storage.k8s.io/v1",
            "kind": "StorageClass",
            "metadata": default,
            "provisioner": "kubernetes.io/no-provisioner",
            "volumeBindingMode": "WaitForFirstConsumer",
        }
    ]
    for machine in MACHINES * VOLUMES_PER_MACHINE:
        path = DIR / "state/volumes" / f"{machine}-{secrets.token_hex(4)}"
        (path / "lost+found").mkdir(parents=True)
        here = {"key": "kubernetes.io/hostname", "operator": "In", "values": [machine]}
        spec = {
            "capacity": {"storage": "100Gi"},
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": "local",
            "local": {"path": str(path)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}},
        }
        objects.append({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": path.name}, "spec": spec})
    apply(*objects)


class Namespace:
    """It admits only pods of the restricted level, unless another level is given."""

    def __init__(self, name: str, level: str = "restricted") -> None:
        self.name = f"{name}-{secrets.token_hex(2)}"
        self.files = DIR / "state/files" / self.name
        self.files.mkdir(parents=True)
        labels = {"pod-security.kubernetes.io/enforce": level}
        apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": self.name, "labels": labels}})
        wait_until("pods can be created", lambda: self.get("serviceaccounts")["items"])

    def __enter__(self) -> Self:
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        if failure:
            print(self.kubectl("get", "pods", "--output=wide"))
            for pod in self.get("pods")["items"]:
                with contextlib.suppress(Failure):
                    print(pod["metadata"]["name"], self.kubectl("logs", pod["metadata"]["name"], "--tail=15"), sep="\n")
        run("kubectl", "delete", "namespace", self.name, "--wait=false")

    def kubectl(self, *args: object, stdin: str = "", fails: bool = False) -> str:
        return run("kubectl", "--namespace", self.name, *args, stdin=stdin, fails=fails)

    def get(self, what: str) -> Any:
        return json.loads(self.kubectl("get", what, "--output=json"))

    def helm(self, *args: object, fails: bool = False) -> str:
        return run("helm", "--namespace", self.name, *args, fails=fails)

    def install(self, *values: str, fails: bool = False, chart: Path = CHART) -> str:
        """Installs the release leasemq."""
        values = (f"image.repository={REGISTRY}/leasemq", SMALL, *values)
        return self.helm("install", "leasemq", chart, "--set", ",".join(values), "--wait", fails=fails)

    def upgrade(self, values: str, wait: bool = True, fails: bool = False, hooks: bool = True) -> str:
        flags = ["--reset-then-reuse-values", "--set", values, *["--wait"] * wait, *["--no-hooks"] * (not hooks)]
        return self.helm("upgrade", "leasemq", CHART, *flags, fails=fails)

    def refused(self, values: str, reason: str) -> str:
        said = self.upgrade(values, fails=True)
        expect(reason in said, f"{values}: {said}")
        return said

    def confirm(self, values: str, reason: str) -> None:
        self.upgrade(values + "," + re.findall(r"confirm=\S+", self.refused(values, reason))[0])

    def refused_rollback(self, revision: int, reason: str) -> None:
        """Also follows the advice in the hook's log."""
        self.helm("rollback", "leasemq", revision, fails=True)
        log = self.kubectl("logs", "job/leasemq-rollback")
        expect(reason in log, f"the rollback has said: {log}")
        run("bash", "-c", re.findall(r"kubectl delete .*", log)[0])

    def revision(self) -> int:
        return int(json.loads(self.helm("history", "leasemq", "--output=json"))[-1]["revision"])

    def password(self) -> str:
        """Returns the password in the Secret leasemq-login, or "" if there is none."""
        flags = ["--ignore-not-found", "--output=jsonpath={.data.password}"]
        return base64.b64decode(self.kubectl("get", "secret/leasemq-login", *flags)).decode()

    def leasemq(self, *args: object, stdin: str = "") -> str:
        """Runs a command in the first broker's container."""
        return self.kubectl("exec", "--stdin", "leasemq-0", "--", "leasemq", *args, stdin=stdin)

    def nodes(self) -> list[dict[str, Any]]:
        listed: list[dict[str, Any]] = json.loads(self.leasemq("cluster", "list", "--output=json"))
        return listed

    def leader(self) -> str:
        return next(str(node["name"]) for node in self.nodes() if node["role"] == "leader")

    def broker_pods(self) -> dict[str, str]:
        """Returns the UID of each broker's pod that is ready and not being deleted."""
        return {
            pod["metadata"]["name"]: pod["metadata"]["uid"]
            for pod in self.get("pods")["items"]
            if re.fullmatch(r"leasemq-\d", pod["metadata"]["name"])
            and "deletionTimestamp" not in pod["metadata"]
            and any(c["type"] == "Ready" and c["status"] == "True" for c in pod["status"].get("conditions", []))
        }

    def await_brokers(self, count: int) -> None:
        wait_until(f"{count} brokers are ready", lambda: len(self.broker_pods()) == count)

    def await_pod(self, name: str) -> None:
        wait_until(f"{name} is ready", lambda: name in self.broker_pods())

    def await_crash(self, name: str) -> None:
        def has_crashed() -> str:
            flags = ["--ignore-not-found", "--output=jsonpath={.status.containerStatuses[0].lastState.terminated}"]
            return self.kubectl("get", "pod", name, *flags)

        wait_until(f"{name} has crashed", has_crashed)

    @contextlib.contextmanager
    def restarting(self) -> Iterator[None]:
        """Waits afterwards until every broker's pod has been replaced, and fails if two were down at once meanwhile."""
        before = self.broker_pods()
        yield

        def all_are_new() -> bool:
            now = self.broker_pods()
            expect(len(now) >= len(before) - 1, f"only {list(now)} are ready")
            return len(now) == len(before) and not set(now.values()) & set(before.values())

        wait_until("all brokers have restarted", all_are_new, 300)
