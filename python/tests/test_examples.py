"""Runs the examples of the documents, and installs the package as the documents say."""

import json
import os
import shlex
import shutil
import subprocess
import sys
import venv
from datetime import UTC, datetime
from pathlib import Path

import pytest
from conftest import PATIENCE, ROOT, api_address, code_blocks, long, stored, wait_for
from packaging.version import Version

import leasemq
from leasemq.testing import Broker, inline


def run(command, **options):
    done = subprocess.run(command, capture_output=True, text=True, timeout=4 * PATIENCE, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_the_manual(broker, tmp_path):
    worker, sending, streaming, caller, *_, test = code_blocks("docs/python.md", "python")  # see test_admin.py
    (tmp_path / "worker.py").write_text(worker)
    (tmp_path / "test_billing.py").write_text(test)
    env = broker.env | {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.defpath}"}
    assert run(["sh", "-ec", code_blocks("docs/python.md", "sh")[0]], cwd=tmp_path, env=env) == "billed 6\n"
    run([sys.executable, "-c", sending], env=env)
    assert sorted(message["body"] for message in stored(broker, "lines")) == ["four", "one", "three", "two"]
    (tmp_path / "shout.py").write_text(streaming)
    with subprocess.Popen([sys.executable, "-m", "leasemq", "shout:app"], cwd=tmp_path, env=env) as shouter:
        try:
            assert run([sys.executable, "-c", caller], cwd=tmp_path, env=env) == "HELLO WORLD {'words': 2}\n"
        finally:
            shouter.terminate()
    assert "1 passed" in run([sys.executable, "-m", "pytest", "-q"], cwd=tmp_path, env=env)


def test_the_page_on_tasks(tmp_path):
    shop, caller, test = code_blocks("docs/tasks.md", "python")
    (tmp_path / "shop.py").write_text(shop)
    (tmp_path / "test_shop.py").write_text(test)
    assert "1 passed" in run([sys.executable, "-m", "pytest", "-q"], cwd=tmp_path)
    with (
        Broker(flags=["--api", "127.0.0.1:0"], timeout=PATIENCE) as broker,
        subprocess.Popen([sys.executable, "-m", "leasemq", "shop:app"], cwd=tmp_path, env=broker.env) as worker,
    ):
        try:
            assert run([sys.executable, "-c", caller], cwd=tmp_path, env=broker.env) == "7.00\n"
            curl = code_blocks("docs/tasks.md", "sh")[1].replace("127.0.0.1:7653", api_address(broker))
            assert run(["sh", "-ec", curl], env={"PATH": os.environ["PATH"]}) == '{"total":"3.50"}'
        finally:
            worker.terminate()


@long
def test_an_edit_restarts_the_worker_of_the_page_on_tasks(tmp_path):
    shop = code_blocks("docs/tasks.md", "python")[0]
    shop += "\n@app.task(topic='slow')\ndef slow() -> None:\n    import time\n    time.sleep(3600)\n"
    (tmp_path / "shop.py").write_text(shop)
    watch = shlex.split(code_blocks("docs/tasks.md", "sh")[0])
    path = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    with (
        Broker(timeout=PATIENCE) as broker,
        subprocess.Popen(watch, cwd=tmp_path, env=broker.env | path) as watcher,
        leasemq.Sender(broker.addr, timeout=PATIENCE) as sender,
    ):

        def total():
            return sender.wait(sender.send("tasks", {"price": "3"}, tag="shop.bill"), timeout=PATIENCE).json()["total"]

        try:
            assert total() == "3"
            slow = sender.send("slow", {}, tag="shop.slow")
            for factor in range(2, 6):  # three kills would make the slow job dead
                wait_for(lambda: sender.status(slow).state == "leased", "the slow job")
                (tmp_path / "shop.py").write_text(shop.replace("price * count", f"{factor} * price * count"))
                wait_for(lambda factor=factor: total() == str(3 * factor), "the edited task")
        finally:
            watcher.terminate()


def test_the_page_on_steps(tmp_path):
    orders, caller, _, test, *_ = code_blocks("docs/steps.md", "python")  # test_step_*.py run the others
    (tmp_path / "orders.py").write_text(orders.replace('"2s"', '"1ms"'))
    (tmp_path / "test_orders.py").write_text(test)
    assert "1 passed" in run([sys.executable, "-m", "pytest", "-q"], cwd=tmp_path)
    with (
        Broker(flags=["--api", "127.0.0.1:0"], timeout=PATIENCE) as broker,
        subprocess.Popen([sys.executable, "-m", "leasemq", "orders:app"], cwd=tmp_path, env=broker.env) as worker,
        leasemq.Sender(broker.addr, timeout=PATIENCE) as sender,
    ):
        try:
            first = sender.send("tasks", {"order": 1}, tag="orders.checkout")
            wait_for(lambda: sender.status(first).state == "suspended", "the worker")
            assert run([sys.executable, "-c", caller], cwd=tmp_path, env=broker.env) == "payment 17\n"
            for command in code_blocks("docs/steps.md", "sh")[0].splitlines():
                job = sender.send("tasks", {"order": 1}, tag="orders.checkout")
                command = command.replace("leasemq", '"$LEASEMQ_BINARY"').replace("127.0.0.1:7653", api_address(broker))
                run(["sh", "-ec", command], env=broker.env | {"ID": job.id})
                assert sender.wait(job, timeout=PATIENCE).json() == "payment 1"
        finally:
            worker.terminate()


def test_the_task_that_was_ported_from_celery_runs_six_times():
    app, now, calls = leasemq.App(), datetime.now(UTC), []

    def post(*arguments):
        calls.append(arguments)
        raise ConnectionError("refused")

    _before, after = code_blocks("docs/migrating.md", "python")
    with inline(app) as queue:
        exec(after, globals() | {"app": app, "now": now, "post": post})
        queue.drain(delayed=True)
        assert calls == [(7, now)] * 6
        assert queue.dead[0].error.startswith("ConnectionError: refused")


def install(directory, requirement):
    """Makes a fresh virtual environment, and returns its bin directory."""
    venv.create(directory, symlinks=True)
    run([sys.executable, "-m", "pip", "--python", directory / "bin/python", "install", "--no-compile", requirement])
    return directory / "bin"


def installed_version(scripts):
    """Returns the version of the package in a virtual environment, which pip and the package must agree on."""
    recorded = run([scripts / "python", "-c", "import importlib.metadata as m; print(m.version('leasemq'))"]).strip()
    program, version = run([scripts / "python", "-m", "leasemq", "--version"]).split()
    assert (program, Version(version)) == ("leasemq-python", Version(recorded))
    return version


def version_of(binary):
    return json.loads(run([binary, "version", "-o", "json"]))["version"]


def readme_commands():
    """Returns the commands of the README that start the worker and that call the task."""
    (commands,) = (block for block in code_blocks("README.md", "sh") if "worker:app" in block)
    _install, start_worker, call = commands.splitlines()
    return start_worker, call


def run_beside_readme_task(commands, broker, directory, *path):
    worker, _test = code_blocks("README.md", "python")
    assert len(worker.splitlines()) <= 8
    (directory / "worker.py").write_text(worker)
    env = {"LEASEMQ_ADDR": broker.addr, "PATH": os.pathsep.join(map(str, path))}
    return subprocess.run(
        ["/bin/sh", "-ec", commands], cwd=directory, env=env, capture_output=True, text=True, timeout=PATIENCE
    )


def run_readme_example(broker, directory, *path):
    commands = "\n".join(["trap 'kill $!' EXIT", *readme_commands()])
    return run_beside_readme_task(commands, broker, directory, *path)


def test_the_readme_test(tmp_path):
    worker, test = code_blocks("README.md", "python")
    (tmp_path / "worker.py").write_text(worker)
    (tmp_path / "test_worker.py").write_text(test)
    assert "1 passed" in run([sys.executable, "-m", "pytest", "-q"], cwd=tmp_path)


def test_the_readme_example_from_the_wheel(broker, tmp_path):
    wheel = os.environ.get("TEST_WHEEL") or pytest.skip(".ci/python builds the wheel")
    scripts = install(tmp_path / "venv", f"{wheel}[tasks]")
    assert installed_version(scripts) == version_of(scripts / "leasemq") == leasemq.__version__
    done = run_readme_example(broker, tmp_path, scripts)
    assert (done.returncode, done.stdout) == (0, "hello Ada\n"), done.stderr
    # The package finds the wheel's binary without an activated environment.
    find = "from leasemq._binary import find_binary; print(find_binary())"
    assert run([scripts / "python", "-c", find], env={"PATH": ""}) == f"{scripts / 'leasemq'}\n"


@long
def test_the_readme_example_from_a_git_url(broker, tmp_path):
    repository = tmp_path / "repository"
    shutil.copytree(ROOT / "python", repository / "python", ignore=shutil.ignore_patterns(".*", "__pycache__"))
    git = ["git", "-C", repository, "-c", "user.name=test", "-c", "user.email=test@localhost"]
    for arguments in (["init"], ["add", "."], ["commit", "-m", "test"]):
        run([*git, *arguments])
    scripts = install(tmp_path / "venv", f"leasemq[tasks] @ git+file://localhost{repository}#subdirectory=python")
    assert installed_version(scripts) == version_of(broker.env["LEASEMQ_BINARY"]) == leasemq.__version__

    start_worker, call = readme_commands()
    done = run_beside_readme_task(start_worker.rstrip("&"), broker, tmp_path, scripts)
    assert (done.returncode, "Traceback" in done.stderr) == (1, False)
    assert "the leasemq binary is not installed" in done.stderr
    # Sending needs no binary.
    done = run_beside_readme_task(call.replace(".wait(timeout=30)", ""), broker, tmp_path, scripts)
    assert (done.returncode, len(stored(broker, "tasks"))) == (0, 1), done.stderr
    done = run_readme_example(broker, tmp_path, scripts, Path(broker.env["LEASEMQ_BINARY"]).parent)
    assert (done.returncode, done.stdout) == (0, "hello Ada\n"), done.stderr


def test_the_agent(broker):
    directory, env = ROOT / "examples/agent", broker.env | {"PYTHONDONTWRITEBYTECODE": "1"}
    assert "4 passed" in run([sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider"], cwd=directory, env=env)
    (caller,) = code_blocks("examples/agent/README.md", "python")
    work = [sys.executable, "-m", "leasemq", "agent:app"]
    run([*work, "--until-empty"], cwd=directory, env=env)  # a signal needs the group
    with subprocess.Popen(work, cwd=directory, env=env) as worker:
        try:
            assert run([sys.executable, "-c", caller], cwd=directory, env=env) == caller.partition("# ")[2]
        finally:
            worker.terminate()
