"""Crashes, signals, and the replacement of worker processes."""

import os
import re
import signal

import pytest
from conftest import PATIENCE, both_kinds

CRASH = "resource.setrlimit(resource.RLIMIT_CORE, (0, 0)); ctypes.string_at(0)"


def test_a_segmentation_fault_leaves_a_stack(project, sender, capfd):
    project.group("--max-failures", "1")
    project.write(f"""
        import ctypes, resource

        @app.handler("t", group="g")
        def decode_image(job):
            {CRASH}
    """)
    sender.send("t", "x")
    project.drain()
    assert re.search(r'worker\.py", line \d+ in decode_image', capfd.readouterr().err)
    assert re.search(r'Fatal Python error: Segmentation fault \[at worker\.py:\d+\]"', project.dead())


@pytest.mark.parametrize(
    "register",
    [
        'app.handler("t", group="g", concurrency=4)(handle)',
        'app.batch_handler("t", group="g", size=4)(lambda jobs: [handle(job) for job in jobs])',
    ],
    ids=["concurrent", "batch"],
)
def test_only_the_job_that_kills_its_process_dies(project, sender, register):
    project.group("--max-failures", "3")
    project.write(f"""
        def handle(job):
            time.sleep(0.3 if job.text() == "guilty" else 0.6)  # the others are still running at the crash
            if job.text() == "guilty":
                os.kill(os.getpid(), 9)

        {register}
    """)
    sender.send_batch("t", ["a", "guilty", "b", "c"])
    project.drain()
    assert project.dead_bodies() == ["guilty"]


@pytest.mark.parametrize(
    ("flags", "leak_bytes"), [(["--max-jobs", "2"], 0), (["--max-memory", "200MB"], 110 << 20)], ids=["jobs", "memory"]
)
def test_a_process_is_replaced_between_jobs(project, sender, flags, leak_bytes):
    project.write(f"""
        leaked = []
        app.on_shutdown(lambda: note("stop"))

        @app.handler("t", group="g")
        def handle(job):
            leaked.append(b"x" * {leak_bytes})
            note(len(leaked), job.failures)
    """)
    sender.send_batch("t", range(5))
    assert project.drain(*flags) == ["1 0", "2 0", "stop"] * 2 + ["1 0", "stop"]


@both_kinds
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=["SIGTERM", "SIGINT"])
def test_a_signal_to_all_processes_lets_the_job_finish(project, sender, kind, wait, number):
    project.write(f"""
        app.on_shutdown(lambda: note("stop"))

        @app.handler("t", group="g")
        {kind} handle(job):
            note(os.getpid())
            while not os.path.exists("signalled"):
                time.sleep(0.01)
            {wait}job.checkpoint("after the signal")
            note("finished")
    """)
    sender.send("t", "x")
    worker = project.start("--finish-within", "5m")
    (pid,) = project.notes(1)
    os.kill(int(pid), number)
    worker.send_signal(number)
    (project.directory / "signalled").touch()
    assert worker.wait(PATIENCE) == 0
    assert project.notes() == [pid, "finished", "stop"]
    assert project.drain() == [pid, "finished", "stop", "stop"]


@pytest.mark.parametrize(
    "body",
    ["encode()", "with suppress(Exception): step.run('a', encode)", "step.options(retries=0).run('a', encode)"],
    ids=["handler", "handled step", "last try of a step"],
)
def test_a_signal_to_all_processes_fails_no_job_through_its_subprocess(project, sender, body):
    project.group("--max-failures", "1")
    project.write(f"""
        import subprocess
        from contextlib import suppress
        from leasemq import step

        def encode() -> None:
            if not os.path.exists("signalled"):
                os.mkdir("signalled")
                everyone = f"{{os.getppid()}} {{os.environ['LEASEMQ_WORK_GUARD']}} {{os.getpid()}} $$"
                subprocess.run(["sh", "-c", "kill " + everyone], check=True)
            note("encoded")

        @app.handler("t", group="g", steps={"step" in body})
        def handle(job):
            {body}
    """)
    sender.send("t", "x")
    assert project.start().wait(PATIENCE) == 0
    assert project.drain() == ["encoded"]


def test_sigterm_to_an_idle_process_replaces_it(project, sender):
    project.write("""
        app.on_startup(lambda: note("start"))
        app.on_shutdown(lambda: note("stop"))
        app.handler("t", group="g")(lambda job: note(os.getpid()))
    """)
    sender.send("t", "x")
    project.start()
    _, pid = project.notes(2)
    os.kill(int(pid), signal.SIGTERM)
    assert project.notes(4) == ["start", pid, "stop", "start"]


def test_sigterm_stops_the_children_of_a_handler(project, sender):
    project.write("""
        import multiprocessing, subprocess

        @app.handler("t", group="g")
        def handle(job):
            forked = multiprocessing.get_context("fork").Process(target=time.sleep, args=(3600,))
            forked.start()
            forked.terminate()
            forked.join()
            program = subprocess.Popen(["sleep", "3600"])
            program.terminate()
            note(forked.exitcode, program.wait())
    """)
    sender.send("t", "x")
    assert project.drain() == ["-15 -15"]


def test_a_slow_shutdown_hook_is_killed_with_a_log_line(project, sender, capfd):
    project.write("""
        app.on_shutdown(lambda: time.sleep(3600))
        app.handler("t", group="g")(print)
    """)
    sender.send("t", "x")
    project.drain("--kill-after", "200ms")
    assert re.search(r"WARN.*--kill-after", capfd.readouterr().err)
