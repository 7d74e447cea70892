"""The faults that follow the upgrade."""

import os
import random
import shutil
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from deployment import GO_WORKERS, NODES, PYTHON_WORKERS, RELAYS, Deployment

NODE_KILLS = ["killed leader", "killed follower"]
SLOW_DISKS = ["slow disk of the leader", "slow disk of a follower"]
CLIENT_KILLS = ["killed relay", "killed Go worker", "killed Python worker", "killed process of a Python worker"]


def report(event: str) -> None:
    print(time.strftime("%H:%M:%S"), event, flush=True)


def can_trace() -> bool:
    """Reports whether strace may attach to a process that it has not started."""
    if not shutil.which("strace"):
        return False
    with subprocess.Popen(["sleep", "2"]) as process:
        return subprocess.run(["strace", "-p", str(process.pid)], capture_output=True).returncode == 0


class Faults:
    """Causes faults, and counts those that have taken effect."""

    def __init__(self, deployment: Deployment, rng: random.Random) -> None:
        self._deployment, self._rng = deployment, rng
        self._node_faults = NODE_KILLS + SLOW_DISKS
        if not can_trace():
            print("SKIPPED: the slow disk, which needs strace and the permission to attach it to a process")
            self._node_faults = NODE_KILLS
        self.counts = Counter(dict.fromkeys(self._node_faults + CLIENT_KILLS, 0))

    def find_missing(self) -> list[str]:
        return [fault for fault, count in self.counts.items() if not count]

    def run_round(self) -> None:
        """Makes one node faulty for some seconds, and meanwhile kills some relays and workers."""
        fault = min(self._rng.sample(self._node_faults, len(self._node_faults)), key=self.counts.__getitem__)
        leader, position = self._deployment.find_leader(), self._rng.randrange(2)
        node = leader if fault.endswith("leader") else [node for node in NODES if node != leader][position]
        with self._slow_disk(fault, node) if fault in SLOW_DISKS else self._killed(fault, node):
            for kill in self._rng.sample(CLIENT_KILLS, self._rng.randint(1, len(CLIENT_KILLS))):
                time.sleep(self._rng.uniform(0, 3))
                self._kill_client(kill)
            time.sleep(self._rng.uniform(4, 8) if fault in SLOW_DISKS else self._rng.uniform(0, 3))

    @contextmanager
    def _killed(self, fault: str, name: str) -> Iterator[None]:
        report(f"{fault}: {name}")
        self._deployment.kill(name)
        self.counts[fault] += 1
        yield
        self._deployment.start(name)

    @contextmanager
    def _slow_disk(self, fault: str, node: str) -> Iterator[None]:
        """Delays each system call with which the node flushes a file. A flush of over 2 s costs a leader the lead."""
        delay_ms, calls = self._rng.choice([300, 1500, 3000, 6000]), "fsync,fdatasync,msync"
        report(f"{fault}: {node}, {delay_ms} ms per flush")
        trace = self._deployment.directory / "strace.log"
        trace.write_text("")
        flags = [f"--trace={calls}", f"--inject={calls}:delay_enter={delay_ms}ms", f"--output={trace}"]
        with subprocess.Popen(["strace", "-fqq", *flags, f"--attach={self._deployment.running[node].pid}"]) as strace:
            try:
                yield
                self._deployment.wait_until(f"a flush of {node} is delayed", lambda: "(DELAYED)" in trace.read_text())
            finally:
                strace.terminate()
        self.counts[fault] += 1

    def _kill_client(self, fault: str) -> None:
        name = self._rng.choice(GO_WORKERS if fault == "killed Go worker" else PYTHON_WORKERS)
        if fault == "killed process of a Python worker":
            self._kill_interpreter(fault, name)
            return
        if fault == "killed relay":
            name = self._deployment.find_by_metric(RELAYS, "leasemq_outbox_relay_active")
        with self._killed(fault, name):
            time.sleep(self._rng.uniform(0, 1))

    def _kill_interpreter(self, fault: str, worker: str) -> None:
        """Kills the process that runs the worker's jobs, if it has started. The worker itself must replace it."""
        with suppress(FileNotFoundError, ProcessLookupError):  # a thread or a process has just ended
            for children in Path(f"/proc/{self._deployment.running[worker].pid}/task").glob("*/children"):
                for pid in children.read_text().split():
                    if Path(f"/proc/{pid}/exe").readlink().name.startswith("python"):
                        report(f"{fault}: {worker}")
                        os.kill(int(pid), signal.SIGKILL)
                        self.counts[fault] += 1
