import contextlib
import importlib.util
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import textwrap
import time
import zlib
from pathlib import Path

import pytest

import leasemq
from leasemq.testing import Broker

ROOT = Path(__file__).parents[2]
PATIENCE = 120
"""Seconds to wait for what normally takes milliseconds."""

long = pytest.mark.skipif(os.environ.get("LEASEMQ_LONG_TESTS") != "1", reason="needs LEASEMQ_LONG_TESTS=1")
both_kinds = pytest.mark.parametrize(("kind", "wait"), [("def", ""), ("async def", "await ")])
both_type_checkers = pytest.mark.parametrize(
    "checker", [["mypy", "--strict"], ["pyright", "--pythonpath", sys.executable]], ids=["mypy", "pyright"]
)


def wait_for(condition, what):
    deadline = time.monotonic() + PATIENCE
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.02)
    return result


def code_blocks(page, language):
    parts = (ROOT / page).read_text().split(f"\n```{language}\n")[1:]
    return [part.partition("\n```")[0] + "\n" for part in parts]


def check_types(tmp_path, checker, source):
    """Checks that a type checker refuses exactly the lines that end with "# wrong"."""
    if not shutil.which("node") and checker[0] == "pyright":
        pytest.skip("pyright needs Node.js")
    source = textwrap.dedent(source)
    (tmp_path / "typed.py").write_text(source)
    env = os.environ | {"PYRIGHT_PYTHON_IGNORE_WARNINGS": "1"}  # it would look for a newer version
    if cache := env.get("MYPY_CACHE_DIR"):  # checks that run at the same time must not share a cache
        env["MYPY_CACHE_DIR"] = os.path.join(cache, str(zlib.crc32(source.encode())))
    command = [sys.executable, "-m", *checker, "typed.py"]
    done = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=PATIENCE)
    refused = {int(line) for line in re.findall(r"typed\.py:(\d+).* error:", done.stdout)}
    assert refused == {i for i, line in enumerate(source.splitlines(), 1) if "# wrong" in line}, done


def api_address(broker):
    """Returns the address of the HTTP API of a broker that has the flag --api."""
    return wait_for(lambda: re.search(r"(?i)api.*?(127\.0\.0\.1:[1-9]\d*)", broker.log), "the API's address")[1]


def stored(broker, topic):
    """Returns the messages of a topic as the Go client decodes them."""
    output = broker.run("pop", "--topic", topic, "--group", "reader", "--create", "--until-empty", "-o", "json")
    return [json.loads(line) for line in output.split("\n") if line]


def delete_messages(broker, topic):
    """Has retention delete the finished messages of a topic."""
    broker.run("topic", "update", topic, "--max-age", "1s")
    wait_for(lambda: not broker.run("peek", "--topic", topic, "-o", "json").strip(), "retention")


@pytest.fixture
def broker():
    with Broker(timeout=PATIENCE) as broker:
        yield broker


@pytest.fixture
def sender(broker):
    with leasemq.Sender(broker.addr, timeout=PATIENCE) as sender:
        yield sender


@pytest.fixture
def read_stderr(capfd):
    """Returns a function that reads the captured standard error while other processes may still write to it.

    capfd.readouterr rewinds and truncates the file that those processes share, so it can lose their lines.
    """
    return lambda: os.pread(2, os.fstat(2).st_size, 0).decode(errors="replace")


@contextlib.contextmanager
def reserved_port():
    """Yields a port for a broker. On Linux, a bound socket that does not listen keeps it from other processes."""
    with socket.socket() as holder:
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        port = holder.getsockname()[1]
        if sys.platform != "linux":
            holder.close()  # it would keep the port from the broker too
        yield port


@contextlib.contextmanager
def three_nodes(directory):
    """Runs a cluster, and yields its nodes by name."""
    (directory / "secret").touch(0o600)
    (directory / "secret").write_text("a secret of the test")
    with contextlib.ExitStack() as stack:
        peers = ",".join(f"{name}=127.0.0.1:{stack.enter_context(reserved_port())}" for name in "abc")
        flags = ["--cluster", peers, "--cluster-secret-file", str(directory / "secret")]
        yield {name: stack.enter_context(Broker(flags=[*flags, "--node", name], timeout=PATIENCE)) for name in "abc"}


def leader_of(nodes):
    (leader,) = (line.split()[0] for line in nodes["a"].run("cluster", "list").splitlines() if " leader " in line)
    return nodes[leader]


class Project:
    """A directory with an application that consumes topic t as group g."""

    def __init__(self, broker, directory):
        self.broker, self.directory, self.workers = broker, directory, []

    def group(self, *flags):
        rules = ["--profile", "jobs", "--back-off", "none", "--invisible", "1h", "--session-timeout", "5m"]
        self.broker.run("group", "create", "g", *rules, *flags)

    def write(self, source, app="leasemq.App()"):
        prelude = f"""
            import asyncio, os, sys, time, leasemq
            app = {app}
            def note(*words):
                with open("notes", "a") as notes:
                    notes.write(" ".join(map(str, words)) + "\\n")
        """
        path = self.directory / "worker.py"
        path.write_text(textwrap.dedent(prelude) + textwrap.dedent(source))
        # Python reuses the bytecode of an earlier source that has the same size and was written in the same second.
        Path(importlib.util.cache_from_source(path)).unlink(missing_ok=True)

    def start(self, *flags):
        command = [sys.executable, "-m", "leasemq", "worker:app", "--kill-after", f"{PATIENCE}s", *flags]
        self.workers.append(subprocess.Popen(command, cwd=self.directory, env=self.broker.env))
        return self.workers[-1]

    def drain(self, *flags):
        assert self.start("--until-empty", *flags).wait(PATIENCE) == 0
        return self.notes()

    def notes(self, at_least=0):
        path = self.directory / "notes"
        path.touch()
        wait_for(lambda: path.read_text().count("\n") >= at_least, f"{at_least} notes")
        return path.read_text().splitlines()

    def dead(self):
        return self.broker.run("dlq", "list", "--group", "g", "-o", "json")

    def dead_bodies(self):
        """Returns the bodies of the dead jobs from their copies, which the broker makes in the background."""
        count = json.loads(self.broker.run("group", "show", "g", "-o", "json"))["dead_letters"]
        bodies = []

        def all_are_copied():
            bodies.extend(message["body"] for message in stored(self.broker, "%DLQ%g"))
            return len(bodies) >= count

        wait_for(all_are_copied, f"copies of {count} dead jobs")
        return bodies

    def rules(self, group):
        return json.loads(self.broker.run("group", "show", group, "-o", "json"))["rules"]


@pytest.fixture
def project(broker, tmp_path):
    project = Project(broker, tmp_path)
    yield project
    for worker in project.workers:
        worker.kill()
        worker.wait()


@pytest.fixture(autouse=True)
def branches_have_threads(request, monkeypatch):
    """If an earlier test has set Django up, inline would run the branches of parallel one after another."""
    if request.module.__name__.startswith("test_step"):
        monkeypatch.setattr("leasemq._worker.djangohooks.is_set_up", lambda: False)


@pytest.fixture(autouse=True)
def no_outside_settings(monkeypatch):
    for name in list(os.environ):
        if name.startswith("LEASEMQ_") and name != "LEASEMQ_BINARY":
            monkeypatch.delenv(name)
