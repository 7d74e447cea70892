import asyncio
import os
import re
import signal
import subprocess
import sys

import pytest
from conftest import PATIENCE, Project, both_kinds, stored, wait_for

import leasemq
from leasemq.testing import Broker


def test_a_handler_that_holds_the_gil_keeps_its_lease(project, sender):
    project.group("--heartbeat", "500ms", "--session-timeout", "10s", "--invisible", "10s")
    project.write("""
        import ctypes, threading

        @app.handler("t", group="g")
        def handle(job):
            ticks = []
            def tick():
                while True:
                    ticks.append(time.monotonic())
                    time.sleep(0.01)
            threading.Thread(target=tick, daemon=True).start()
            while not ticks:
                time.sleep(0.01)
            began = time.monotonic()
            ctypes.PyDLL(None).sleep(20)  # PyDLL does not release the GIL
            during = [t for t in ticks if began + 5 < t < began + 19]
            note("attempt", job.attempt, "ticks", len(during), "held", time.monotonic() - began >= 20)
    """)
    sender.send("t", "x")
    assert project.drain() == ["attempt 1 ticks 0 held True"]


@both_kinds
def test_outcomes(project, sender, kind, wait):
    project.group("--max-failures", "2")
    project.write(f"""
        class Unprintable(Exception):
            def __str__(self):
                raise RuntimeError

        @app.handler("t", group="g")
        {kind} handle(job):
            note(job.text(), job.attempt, job.failures, job.saved)
            match job.text():
                case "checkpoint" if not job.saved:
                    {wait}job.checkpoint(b"\\xff")
                    assert job.saved == b"\\xff"
                    raise leasemq.Postpone(0.01)
                case "duplicate": raise leasemq.Duplicate
                case "reject": raise leasemq.Reject("no such account")
                case "fail": raise KeyError("x" * 100_000)
                case "exit": sys.exit(3)
                case "unprintable": raise Unprintable
    """)
    sender.send_batch("t", ["done", "checkpoint", "duplicate", "reject", "fail", "exit", "unprintable"])
    assert sorted(project.drain()) == [
        "checkpoint 1 0 b''",
        "checkpoint 2 0 b'\\xff'",
        "done 1 0 b''",
        "duplicate 1 0 b''",
        "exit 1 0 b''",
        "exit 2 1 b''",
        "fail 1 0 b''",
        "fail 2 1 b''",
        "reject 1 0 b''",
        "unprintable 1 0 b''",
        "unprintable 2 1 b''",
    ]
    dead = project.dead()
    for error in ("no such account", "KeyError: 'xxx", "SystemExit: 3", "Unprintable"):
        assert error in dead
    assert "duplicate" not in dead


@both_kinds
def test_a_decorated_handler_is_not_acked_without_running(project, sender, kind, wait):
    project.group("--max-failures", "1")
    project.write(f"""
        def generator():
            yield
        async def async_generator():
            yield
        async def coroutine():
            note("ran")

        @app.handler("t", group="g")
        {kind} wrapper(job):
            return globals()[job.text()]()
    """)
    sender.send_batch("t", ["generator", "async_generator", "coroutine"])
    assert project.drain() == ["ran"]
    assert project.broker.run("dlq", "list", "--group", "g", "--all").count("TypeError") == 2


def test_a_scheduled_job_has_its_tick(project, sender):
    project.write("""
        @app.handler("t", group="g")
        def handle(job):
            tick = job.tick and (job.tick.tzname(), int(job.tick.timestamp() * 1000))
            note(job.text(), tick, job.properties.get("leasemq-tick-ms"))
    """)
    sender.send("t", "plain")
    project.broker.run("schedule", "put", "s", "--topic", "t", "--every", "1s", "scheduled")
    wait_for(lambda: '"last"' in project.broker.run("schedule", "list", "-o", "json"), "the first tick")
    project.broker.run("schedule", "delete", "s")
    plain, *scheduled = sorted(project.drain())
    assert plain == "plain None None"
    assert scheduled
    for line in scheduled:
        assert re.fullmatch(r"scheduled \('UTC', (\d+000)\) \1", line)


def test_any_bytes_reach_the_handler(project, sender):
    project.write("""
        @app.handler("t", group="g")
        def handle(job):
            with open("body", "wb") as file:
                file.write(job.body)
            note(ascii([job.id, job.key, job.order_key, job.tag, job.properties, job.token > 0]))
    """)
    body, properties = os.urandom(4 << 20), {"a": "b\n", "\udcfe": "\udcff"}
    sent = sender.send("t", body, key="a\0\nb", order_key="\udcff", tag="\u2028", properties=properties)
    assert project.drain() == [ascii([sent.id, "a\0\nb", "\udcff", "\u2028", properties, True])]
    assert (project.directory / "body").read_bytes() == body


def test_hooks_handlers_and_concurrency_share_one_process(project, sender):
    project.write("""
        import subprocess, threading
        threads, tasks = threading.Barrier(3), []

        @app.on_startup
        async def start():
            note("start")
            assert subprocess.run("echo >&4", shell=True, close_fds=False).returncode != 0

        @app.on_shutdown
        def stop():
            note("stop")

        @app.handler("t", group="g", concurrency=3)
        def first(job):
            threads.wait()
            app.send("u", job.body)

        @app.handler("u", group="h", concurrency=3)
        async def second(job):
            tasks.append(job)
            while len(tasks) < 3:
                await asyncio.sleep(0.01)
            await app.asend("v", job.body)

        async def third(job):
            note(job.topic, job.group)

        app.handler("v", group="h")(lambda job: third(job))  # as a decorator that is not async would wrap it
    """)
    sender.send_batch("t", ["a", "b", "c"])
    assert project.drain() == ["start", "v h", "v h", "v h", "stop"]


def test_cancellation_keeps_the_process(project, sender):
    project.write("""
        @app.on_startup
        def start():
            note("start")

        @app.handler("t", group="g")
        def in_thread(job):
            note("running")
            try:
                while True:
                    job.progress("working")
                    time.sleep(0.01)
            except leasemq.Cancelled as cause:
                note("thread", cause)
                raise

        @app.handler("t", group="h")
        async def in_task(job):
            note("running")
            try:
                await asyncio.sleep(3600)
            finally:
                note("task", job.cancelled)
    """)
    sent = sender.send("t", "x")
    worker = project.start("--until-empty", "--kill-after", "5m")
    project.notes(3)
    project.broker.run("message", "cancel", sent.id)
    assert worker.wait(PATIENCE) == 0
    assert sorted(project.notes()) == ["running", "running", "start", "task True", "thread cancelled"]


@pytest.mark.parametrize(
    ("step", "kill_after", "starts"), [("job.progress()", "5m", 1), ("pass", "1s", 2)], ids=["stops", "is stuck"]
)
def test_a_cancelled_job_does_not_leave_its_thread_running(project, sender, step, kill_after, starts):
    project.write(f"""
        app.on_startup(lambda: note("start"))

        def compute(job):
            note("running")
            while True:
                {step}
                time.sleep(0.01)

        @app.handler("t", group="g")
        async def handle(job):
            if job.text() == "long":
                await asyncio.to_thread(compute, job)
            note(job.text())
    """)
    sent = sender.send("t", "long")
    worker = project.start("--until-empty", "--kill-after", kill_after)
    project.notes(2)
    sender.send("t", "next")
    project.broker.run("message", "cancel", sent.id)
    assert worker.wait(PATIENCE) == 0
    assert sorted(project.notes()) == ["next", "running", *["start"] * starts]


@pytest.mark.parametrize(
    "handler",
    [
        """def handle(job):
            note(job.failures, job.saved)
            while not job.saved and not job.cancelled:
                time.sleep(0.01)
            try:
                job.checkpoint("half")
            except leasemq.Cancelled:
                return""",
        """async def handle(job):
            note(job.failures, job.saved)
            try:
                await asyncio.sleep(0 if job.saved else 3600)
            except asyncio.CancelledError:
                try:
                    await job.checkpoint("half")
                except leasemq.Cancelled:
                    return""",
    ],
    ids=["def", "async def"],
)
def test_a_job_that_returns_early_at_shutdown_is_released_with_its_checkpoint(project, sender, handler):
    project.write(f"""
        @app.handler("t", group="g")
        {handler}
    """)
    sender.send("t", "x")
    worker = project.start("--finish-within", "1s", "--kill-after", "5m")
    project.notes(1)
    worker.terminate()
    assert worker.wait(PATIENCE) == 0
    assert project.drain() == ["0 b''", "0 b'half'"]


def test_a_killed_process_is_replaced_and_only_its_job_is_charged(project, sender):
    project.group()
    project.write("""
        @app.handler("t", group="g")
        def handle(job):
            if job.text() == "crash" and not job.failures:
                if not os.fork():  # keeps the pipes open
                    time.sleep(3600)
                os.kill(os.getpid(), 9)
            note(job.text(), job.failures)
    """)
    sender.send_batch("t", [*range(200), "crash", *range(200, 400)])
    assert sorted(project.drain()) == sorted(["crash 1", *(f"{i} 0" for i in range(400))])


def test_a_killed_worker_takes_a_process_inside_c_with_it(project, sender):
    project.group()
    project.write("""
        import ctypes

        @app.handler("t", group="g")
        def handle(job):
            if job.attempt == 1:
                os.fork()
                print("busy")
                ctypes.PyDLL(None).sleep(3600)
            note(job.attempt)
    """)
    sender.send("t", "x")
    command = [sys.executable, "-m", "leasemq", "worker:app"]
    victim = subprocess.Popen(command, cwd=project.directory, env=project.broker.env, stdout=subprocess.PIPE)
    project.workers.append(victim)
    assert victim.stdout.readline().startswith(b"busy")
    victim.send_signal(signal.SIGKILL)
    victim.communicate(timeout=PATIENCE)  # the pipe ends when every descendant is dead
    assert project.drain() == ["2"]


def test_a_failing_startup_hook_charges_no_job(project, sender, capfd):
    project.write("""
        @app.on_startup
        def load():
            open("model")

        @app.handler("t", group="g")
        def handle(job):
            note(job.attempt)
    """)
    sender.send("t", "x")
    assert project.start().wait(PATIENCE) == 1
    assert re.search(r"failed to start 5 times[^\0]*No such file or directory: 'model'", capfd.readouterr().err)
    (project.directory / "model").touch()
    assert project.drain() == ["1"]


def test_a_flag_overrides_the_address_of_the_app(project, sender):
    source = """
        @app.handler("t", group="g")
        def handle(job):
            app.send("u", job.body)
    """
    sender.send("t", "x")
    with Broker(timeout=PATIENCE) as other:
        project.write(source, app=f"leasemq.App({other.addr!r})")
        project.drain("--addr", project.broker.addr)
        assert (len(stored(project.broker, "u")), stored(other, "u")) == (1, [])


def test_tls_and_login_for_sender_and_worker(broker, tmp_path):
    broker.run("cert", "dev", str(tmp_path), "--user", "ada")
    files = {name: str(tmp_path / name) for name in ("ca.crt", "broker.crt", "broker.key", "client.crt", "client.key")}
    flags = ["--tls-listen", "127.0.0.1:0", "--tls-cert", files["broker.crt"], "--tls-key", files["broker.key"]]
    flags += ["--tls-client-ca", files["ca.crt"], "--tls-client-cert", "optional"]
    with Broker(flags=flags, timeout=PATIENCE) as secure:
        secure.run("user", "add", "ada", "--yes", "--password-file", "-", input="secret")
        (addr,) = wait_for(lambda: set(re.findall(r"127\.0\.0\.1:\d+", secure.log)) - {secure.addr}, "the TLS port")
        settings = {"ca": files["ca.crt"], "timeout": PATIENCE}
        ada = leasemq.Sender(addr, cert=files["client.crt"], cert_key=files["client.key"], **settings)
        sent = ada.send("t", "x")
        for wrong, says in [
            ({"tls": True}, "CERTIFICATE_VERIFY_FAILED"),
            (settings | {"server_name": "other"}, "mismatch"),
            ({"ca": tmp_path / "missing"}, "cannot load"),
            ({}, "TLS"),
        ]:
            with pytest.raises(leasemq.Error, match=says):
                leasemq.Sender(addr, **wrong).send("t", "x")
            with pytest.raises(leasemq.Error, match=says):
                leasemq.Sender(addr, **wrong).wait(sent)

        project = Project(secure, tmp_path)
        source = """
            @app.handler("t", group="g", result=True)
            def handle(job):
                note(job.text(), app.send("u", "y").offset)
                return bytes(200_000)
        """
        project.write(source, app=f"leasemq.App({addr!r}, user='ada', password='secret', **{settings!r})")
        assert project.drain() == ["x 0"]
        for _ in range(3):  # the later calls borrow the connections
            assert ada.wait(sent).data == bytes(200_000)
            assert ada.status(ada.send("other", "x")).state == "ready"


@pytest.mark.parametrize(
    ("arguments", "env", "code", "says"),
    [
        ([], {}, 2, "must name the App"),
        (["worker.py"], {}, 2, "is not like module:app"),
        (["missing:app"], {}, 2, "there is no module missing"),
        (["worker:other"], {}, 2, "has no leasemq.App named other"),
        (["worker:empty"], {}, 2, "has no handlers"),
        (["worker:app", "--workers", "0"], {}, 2, "--workers 0"),
        (["worker:app"], {"LEASEMQ_BINARY": "/missing"}, 1, "LEASEMQ_BINARY is '/missing'"),
    ],
)
def test_wrong_command_lines(tmp_path, arguments, env, code, says):
    Project(None, tmp_path).write('empty = leasemq.App(); app.handler("t", group="g")(print)')
    command = [sys.executable, "-m", "leasemq", *arguments]
    done = subprocess.run(command, cwd=tmp_path, env=os.environ | env, capture_output=True, text=True, timeout=PATIENCE)
    assert (done.returncode, says in done.stderr, "Traceback" in done.stderr) == (code, True, False), done.stderr


def test_wrong_handlers():
    app = leasemq.App()
    assert app.handler("t", group="g")(print) is print
    with pytest.raises(ValueError, match="already has a handler"):
        app.handler("t", group="g")(print)
    with pytest.raises(ValueError, match="concurrency"):
        app.handler("t", group="h", concurrency=0)
    with pytest.raises(TypeError, match="generator"):
        app.handler("t", group="h")(lambda job: (yield))


def test_a_job_works_without_a_broker():
    async def handle(job):
        job.progress("half")
        await job.checkpoint({"step": job.json()})

    job = leasemq.Job(b"7")
    asyncio.run(handle(job))
    assert (job.saved, job.cancelled) == (b'{"step":7}', False)
    with pytest.raises(ValueError, match="the limit is 1024"):
        job.checkpoint(bytes(1025))
