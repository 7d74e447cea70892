"""Senders and workers in pods, and the ledger of what they did."""

from __future__ import annotations

import itertools
import json
import time
from collections import Counter, defaultdict
from typing import Any

from kube import REGISTRY, VERSION, Namespace, apply, expect, wait_until

DEFINITIONS = """
topics: {short: {}, long-go: {}, long-py: {}}
groups:
  short: {profile: jobs, topics: [short]}
  long-go: {profile: jobs, topics: [long-go]}
  long-py: {profile: jobs, topics: [long-py]}
"""
LONG_JOBS = {topic: [f"{topic}-{i}" for i in range(3)] for topic in ("long-go", "long-py")}
ALL_LONG_JOBS = sorted(itertools.chain(*LONG_JOBS.values()))
WORKERS = {"go": ["load", "work"], "python": ["python", "-m", "leasemq", "pyload:app", "--health=:7655"]}


class Traffic(Namespace):
    """It has a namespace of its own, because the ledger needs a hostPath."""

    def __init__(self, broker: Namespace, tag: str = VERSION, has_password: bool = True) -> None:
        super().__init__("traffic", "privileged")
        self.files.chmod(0o777)
        self.broker, self.tag = broker, tag
        self.env = {"LEASEMQ_ADDR": f"leasemq.{broker.name}.svc:7650"}
        if has_password and (password := broker.password()):
            self.env |= {"LEASEMQ_USER": "admin", "LEASEMQ_PASSWORD": password}
        broker.leasemq("apply", "-", stdin=DEFINITIONS)

    def _spec(self, command: list[str], **more: object) -> dict[str, Any]:
        container = {
            "name": "load",
            "image": f"{REGISTRY}/load:{self.tag}",
            "command": command,
            "env": [{"name": name, "value": value} for name, value in self.env.items()],
            "resources": {"requests": {"cpu": "200m"}},  # without a request, a pod gets only leftover CPU time
            "volumeMounts": [{"name": "events", "mountPath": "/events"}],
        }
        volume = {"name": "events", "hostPath": {"path": str(self.files)}}
        return {"containers": [container], "volumes": [volume], "terminationGracePeriodSeconds": 10, **more}

    def start_pod(self, name: str, command: list[str], **more: object) -> None:
        spec = self._spec(command, restartPolicy="Never", **more)
        apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": self.name}, "spec": spec})

    def start_senders(self, go: int = 4, python: int = 2, **more: object) -> None:
        self.start_pod("send-go", ["load", "send", str(go)], **more)
        self.start_pod("send-python", ["python", "pyload.py", str(python)], **more)
        wait_until("all senders send", lambda: len(self.sends_by_sender()) == go + python)

    def start_workers(self, replicas: int = 1, **more: object) -> None:
        """Returns when all long jobs run."""
        for name, command in WORKERS.items():
            template = {"metadata": {"labels": {"app": name}}, "spec": self._spec(command, **more)}
            spec = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}
            metadata = {"name": name, "namespace": self.name}
            apply({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": spec})
        for topic, jobs in LONG_JOBS.items():
            self.broker.leasemq("send", "--topic", topic, stdin="\n".join(jobs))
        self.await_long_jobs(since=0)

    def await_long_jobs(self, since: float) -> None:
        wait_until(
            "every long job has started",
            lambda: {job_id for at, job_id in self.events("started") if at > since} == set(ALL_LONG_JOBS),
        )

    def _groups(self) -> Any:
        return json.loads(self.broker.leasemq("group", "list", "--output=json"))

    def events(self, kind: str) -> list[tuple[float, str]]:
        """Returns the time and the id of each event of a kind, in order."""
        lines = [line.split() for file in self.files.glob("*.log") for line in file.read_text().split("\n")[:-1]]
        return sorted((float(at), job_id) for at, its_kind, job_id in lines if its_kind == kind)

    def ids(self, kind: str) -> list[str]:
        return [job_id for _, job_id in self.events(kind)]

    def sends_by_sender(self) -> dict[str, list[float]]:
        times = defaultdict(list)
        for at, job_id in self.events("sent"):
            times[job_id.split("-")[0]].append(at)
        return times

    def pauses_since(self, began: float) -> dict[str, float]:
        """Waits until all senders send again, and returns each one's longest time without a confirmation."""
        now = time.time()
        wait_until("all senders go on", lambda: all(times[-1] > now for times in self.sends_by_sender().values()))
        return {
            sender: max(b - a for a, b in itertools.pairwise([began, *(at for at in times if at > began)]))
            for sender, times in self.sends_by_sender().items()
        }

    def report(self, event: str, began: float) -> None:
        print(f"  {event}: sends paused for at most {max(self.pauses_since(began).values()):.1f} s")

    def finish_long_jobs(self) -> None:
        (self.files / "finish").touch()
        wait_until(
            "no job is left", lambda: not any(g["leased"] or g["open"] or g.get("retrying") for g in self._groups())
        )
        dead = {g["name"]: g["dead"] for g in self._groups() if g.get("dead")}
        expect(not dead, f"dead jobs: {dead}")
        expect(sorted(self.ids("finished")) == ALL_LONG_JOBS, f"these long jobs finished: {self.ids('finished')}")

    def verify(self) -> None:
        """Ends the load, and fails unless every confirmed job ran exactly once."""
        (self.files / "stop").touch()
        self.kubectl(
            "wait", "pod/send-go", "pod/send-python", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=2m"
        )
        expect(not self.ids("cancelled"), f"cancelled: {self.ids('cancelled')}")
        expect(not self.ids("failed"), f"sends failed: {self.ids('failed')}")
        self.finish_long_jobs()
        sent, runs = set(self.ids("sent")), Counter(self.ids("ran") + self.ids("started"))
        expect(sent <= set(runs), f"lost: {sent - set(runs)}")
        repeated = [job_id for job_id, count in runs.items() if count > 1]
        expect(not repeated, f"repeated: {repeated}")
        print(f"  {len(sent)} confirmed sends and {len(ALL_LONG_JOBS)} long jobs: none lost, cancelled or repeated")
