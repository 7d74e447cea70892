"""Administration from Python, against real brokers."""

import asyncio
import inspect
import json
import os
import re
import subprocess
from contextlib import ExitStack
from datetime import timedelta
from types import SimpleNamespace

import pytest
from conftest import (
    PATIENCE,
    Project,
    both_kinds,
    both_type_checkers,
    check_types,
    code_blocks,
    leader_of,
    reserved_port,
    stored,
    three_nodes,
    wait_for,
)

import leasemq
from leasemq.testing import Broker, inline

HOUR_MS = 3_600_000
NO_END = -1


class Awaiting:
    """Calls the asynchronous form of each method."""

    def __init__(self, admin):
        self.admin = admin

    def __getattr__(self, name):
        return lambda *args, **kwargs: asyncio.run(getattr(self.admin, f"a{name}")(*args, **kwargs))


@pytest.fixture(params=["blocking", "asyncio"])
def admin_of(request):
    return lambda sender: leasemq.Admin(sender) if request.param == "blocking" else Awaiting(leasemq.Admin(sender))


@pytest.fixture
def admin(admin_of, broker, sender):
    create_group(broker)
    return admin_of(sender)


def create_group(broker):
    broker.run("topic", "create", "t")
    broker.run("group", "create", "g", "--topic", "t")


def query(broker, *words):
    return json.loads(broker.run(*words, "-o", "json"))


def group_pause_ms(broker, group="g"):
    return query(broker, "group", "show", group)["rules"]["pause_ms"]


def keys(broker, group="g"):
    return {row["key"]: row for row in query(broker, "group", "keys", group)}


def schedules(broker):
    return {row["name"]: row for row in query(broker, "schedule", "list")}


def reject_all(broker, directory):
    """Makes the jobs of the group g dead, with their bodies as errors."""
    project = Project(broker, directory)
    project.write("""
        @app.handler("t", group="g")
        def handle(job):
            raise leasemq.Reject(job.text())
    """)
    project.drain()


def test_a_timed_pause_of_a_group_never_shortens_another(admin, broker):
    admin.pause_group("g", duration=0)
    admin.pause_group("g", duration=-5)
    assert not admin.backlog("g").paused
    admin.pause_group("g", duration=timedelta(hours=2))
    admin.pause_group("g", duration=1)
    assert HOUR_MS < group_pause_ms(broker) <= 2 * HOUR_MS
    admin.pause_group("g", duration="forever")
    admin.pause_group("g", duration="3h")
    assert group_pause_ms(broker) == NO_END
    assert admin.backlog("g").paused
    admin.resume_group("g")
    assert group_pause_ms(broker) == 0


def test_the_limits_and_the_pause_of_a_key_are_independent(admin, broker):
    def state():
        row = keys(broker)["k"]
        return row["max_running_unpaused"], row["max_rate"], row["rate_per_ms"], row["pause_ms"]

    admin.set_key_limits("g", "k", running=20)
    admin.set_key_limits("g", "k", rate="100/m")
    assert state() == (20, 100, 60_000, 0)
    admin.pause_key("g", "k", duration="2h")
    admin.pause_key("g", "k", duration=1)
    assert HOUR_MS < state()[-1] <= 2 * HOUR_MS
    admin.pause_key("g", "k", duration="forever")
    admin.set_key_limits("g", "k", running=5, rate="7/s")
    admin.set_key_limits("g", "k", budget="90000/m")
    assert (keys(broker)["k"]["budget"], keys(broker)["k"]["budget_per_ms"]) == (90_000, 60_000)
    assert state() == (5, 7, 1000, NO_END)
    admin.resume_key("g", "k")
    admin.set_key_limits("g", "k", rate=-1, budget=-1)
    assert (*state(), keys(broker)["k"]["budget"]) == (5, -1, 1000, 0, -1)
    admin.clear_key_limits("g", "k")
    assert keys(broker) == {}


def test_text_never_becomes_a_flag(broker, sender):
    admin, texts = leasemq.Admin(sender), ["--clear", "-h", "--", "true", "a b,c=d\n'é$HOME"]
    broker.run("group", "create", "--", "--help")
    for running, key in enumerate(texts, 1):
        admin.pause_key("--help", key, duration="forever")
        admin.set_key_limits("--help", key, running=running)
    rows = json.loads(broker.run("group", "keys", "-o", "json", "--", "--help"))
    assert {row["key"]: row["max_running_unpaused"] for row in rows} == {key: n for n, key in enumerate(texts, 1)}

    message = leasemq.Message(b"--file\xff\n", tag="--help", order_key="-k", properties={"-p": "a=b,c"})
    admin.put_schedule("-s", message, topic="-t", every=3600)
    row = schedules(broker)["-s"]
    assert (row["topic"], row["tag"], row["order_key"], row["properties"]) == ("-t", "--help", "-k", {"-p": "a=b,c"})
    assert row["body_base64"] == "LS1maWxl/wo="


def test_a_backlog_counts_each_state(admin, sender):
    admin.pause_key("g", "k", duration="1h")
    sender.send_batch("t", [1, 2, 3, leasemq.Message(4, delay="1h")])
    backlog = admin.backlog("g")
    assert (backlog.ready, backlog.open, backlog.delayed, backlog.leased, backlog.dead) == (3, 3, 1, 0, 0)


def test_dead_jobs_are_listed_retried_and_dropped(admin, broker, sender, tmp_path):
    first = sender.send("t", "--everything", tag="mail", key="\udcff")
    sender.send_batch("t", ["timed out", "timed out", "other", "other"])
    reject_all(broker, tmp_path)
    assert (admin.backlog("g").dead, len(admin.dead_jobs("g")), len(admin.dead_jobs("g", limit=2))) == (5, 5, 2)
    (job,) = admin.dead_jobs("g", error="--everything", newer_than="1h")
    assert (job.id, job.topic, job.tag, job.key, job.attempts, job.shard) == (first.id, "t", "mail", "\udcff", 1, "")
    assert "--everything" in job.error
    assert job.died_at.utcoffset() == timedelta(0)
    assert admin.drop_dead("g", older_than="1h") == 0
    assert admin.retry_dead("g", error="timed out") == 2
    assert admin.drop_dead("g", id=job.id) == 1
    with pytest.raises(leasemq.Error, match=job.id):
        admin.drop_dead("g", id=job.id)
    assert admin.drop_dead("g", everything=True) == 2
    assert (admin.dead_jobs("g"), admin.backlog("g").ready) == ([], 2)


def test_a_schedule_sends_the_message_of_a_task(admin, broker, caplog):
    @leasemq.App().task(name="report", topic="reports")
    def report(tenant: int) -> None: ...

    admin.put_schedule("nightly", report.message(6), every="1h")
    assert "topic reports did not exist" in caplog.text
    message = report.options(priority="high", start_within="5m", order_key="k").message(7)
    admin.put_schedule("nightly", message, cron="30 2 29 2 *", zone="Europe/Berlin", skip_if_open=True)
    row = schedules(broker)["nightly"]
    assert (row["cron"], row["zone"], row["skip_if_open"]) == ("30 2 29 2 *", "Europe/Berlin", True)
    assert (row["priority"], row["start_within_ms"]) == ("high", 300_000)
    broker.run("schedule", "run", "nightly")
    sent = {(m["tag"], m["body"], m.get("order_key")) for m in stored(broker, "reports")}
    assert ("report", message.body.decode(), "k") in sent
    assert [admin.delete_schedule("nightly"), admin.delete_schedule("nightly")] == [True, False]


def test_mistakes_are_refused_and_change_nothing(broker, sender):
    create_group(broker)
    admin = leasemq.Admin(sender)
    for kind, says, call in [
        (TypeError, "needs a group", lambda: admin.pause_group(duration=1)),
        (TypeError, "duration must be", lambda: admin.pause_group("g", duration=None)),
        (TypeError, "also needs a key", lambda: admin.pause_key("g", duration=1)),
        (ValueError, "must not be empty", lambda: admin.pause_key("g", "", duration=1)),
        (ValueError, "pause_key pauses", lambda: admin.set_key_limits("g", "k", running=0)),
        (ValueError, "with a period", lambda: admin.set_key_limits("g", "k", rate=100)),
        (ValueError, "period", lambda: admin.set_key_limits("g", "k", rate="1/2h")),
        (ValueError, "NUL", lambda: admin.set_key_limits("g", "\0", running=1)),
        (TypeError, "needs a limit", lambda: admin.set_key_limits("g", "k")),
        (TypeError, "everything=True", lambda: admin.drop_dead("g")),
        (TypeError, "True or False", lambda: admin.drop_dead("g", everything="no")),
        (TypeError, "tag must be a str", lambda: admin.drop_dead("g", error="x", tag=None)),
        (ValueError, "must not be empty", lambda: admin.drop_dead("g", error="")),
        (ValueError, "needs a value", lambda: admin.drop_dead("g", older_than=0)),
        (TypeError, "addr is no filter", lambda: admin.drop_dead("g", addr="x")),
        (TypeError, "needs a topic", lambda: admin.put_schedule("s", "x", every=1)),
        (ValueError, "cron", lambda: admin.put_schedule("s", "x", topic="t", cron="often")),
        (ValueError, "4 KiB", lambda: admin.put_schedule("s", bytes(1 << 20), topic="t", every=1)),
        (ValueError, "delay", lambda: admin.put_schedule("s", leasemq.Message(1, delay=1), topic="t", every=1)),
    ]:
        with pytest.raises(kind, match=says):
            call()
    assert (group_pause_ms(broker), keys(broker), schedules(broker)) == (0, {}, {})


def test_failures_raise_the_errors_of_the_package(admin, admin_of):
    calls = [lambda a: a.pause_group("missing", duration=1), lambda a: a.backlog("missing")]
    for call in calls:
        with pytest.raises(leasemq.Refused) as refusal:
            call(admin)
        assert refusal.value.status == "GROUP_NOT_FOUND"
    with reserved_port() as port, leasemq.Sender(f"127.0.0.1:{port}", timeout=0.2) as nowhere:
        for call in calls:
            with pytest.raises(leasemq.Unavailable, match=str(port)):
                call(admin_of(nowhere))


@both_kinds
def test_a_worker_pauses_its_own_key_and_group_with_the_right_to_consume(tmp_path, monkeypatch, kind, wait):
    """The worker has its settings from flags and from the environment, and not from its App."""
    with Broker(timeout=PATIENCE) as broker:
        create_group(broker)
        broker.run("user", "add", "ada", "--yes", "--password-file", "-", input="secret")
        env = broker.env | {"LEASEMQ_USER": "ada", "LEASEMQ_PASSWORD": "secret"}
        add = ["user", "add", "worker", "--allow=consume topic:t", "--allow=consume group:g", "--password-file=-"]
        subprocess.run([env["LEASEMQ_BINARY"], *add], input=b"other", env=env, check=True)
        with leasemq.App(broker.addr, user="ada", password="secret", timeout=PATIENCE) as ada:
            ada.send_batch("t", [leasemq.Message("pause_key", order_key="-7") for _ in range(20)])
            project = Project(broker, tmp_path)
            prefix = "a" if wait else ""
            project.write(f"""
                @app.handler("t", group="g")
                {kind} handle(job):
                    {wait}getattr(app.admin, "{prefix}" + job.text())(duration=3600)
                    backlog = {wait}app.admin.{prefix}backlog(job.group)
                    try:
                        {wait}app.admin.{prefix}resume_group(job.group)
                    except leasemq.Refused as refusal:
                        note(job.text(), backlog.paused, refusal.status)
            """)
            monkeypatch.setattr(Broker, "env", broker.env | {"LEASEMQ_PASSWORD": "other"})
            worker = project.start("--user", "worker")
            try:
                project.notes(1)
                wait_for(lambda: ada.admin.backlog("g").blocked == 19, "the key's other jobs to be blocked")
                ada.send("t", "pause_group", order_key="8")
                assert project.notes(2) == ["pause_key False NOT_ALLOWED", "pause_group True NOT_ALLOWED"]
            finally:
                worker.kill()
                worker.wait()


def test_the_binary_gets_tls_and_the_login_but_not_in_its_command_line(broker, tmp_path, monkeypatch):
    broker.run("cert", "dev", str(tmp_path), "--user", "ada")
    monkeypatch.chdir(tmp_path)
    flags = ["--tls-listen", "127.0.0.1:0", "--tls-cert", "broker.crt", "--tls-key", "broker.key"]
    flags += ["--tls-client-ca", "ca.crt", "--tls-client-cert", "optional"]
    with Broker(flags=flags, timeout=PATIENCE) as secure:
        (addr,) = wait_for(lambda: set(re.findall(r"127\.0\.0\.1:\d+", secure.log)) - {secure.addr}, "the TLS port")
        create_group(secure)
        secure.run("user", "add", "ada", "--yes", "--password-file", "-", input="secret")
        (tmp_path / "spy").write_text(f'#!/bin/sh\necho "$@" >>lines\nexec "{secure.env["LEASEMQ_BINARY"]}" "$@"\n')
        (tmp_path / "spy").chmod(0o700)
        monkeypatch.setenv("LEASEMQ_BINARY", str(tmp_path / "spy"))
        monkeypatch.setenv("LEASEMQ_ADDR", broker.addr)  # it has no such group
        for login in [{"user": "ada", "password": "secret"}, {"cert": "client.crt", "cert_key": "client.key"}]:
            with leasemq.App(addr, ca="ca.crt", timeout=PATIENCE, **login) as app:
                app.admin.pause_group("g", duration="1h")
                assert app.admin.backlog("g").paused
                app.admin.resume_group("g")
        with pytest.raises(leasemq.Refused, match="LOGIN_FAILED"):
            leasemq.App(addr, ca="ca.crt", user="ada", password="wrong secret").admin.backlog("g")
    lines = (tmp_path / "lines").read_text()
    assert (lines.count("\n"), "secret" in lines) == (5, False)


def test_a_follower_takes_the_calls(tmp_path):
    with three_nodes(tmp_path) as nodes:
        leader = leader_of(nodes)
        create_group(leader)
        follower = next(node for node in nodes.values() if node is not leader)
        with leasemq.App(follower.addr, timeout=PATIENCE) as app:
            app.admin.pause_group("g", duration="1h")
            assert app.admin.backlog("g").paused


def test_the_calls_cover_all_shards(admin_of, tmp_path):
    with ExitStack() as stack:
        brokers = {name: stack.enter_context(Broker(flags=["--shard", name], timeout=PATIENCE)) for name in "ab"}
        listed = ",".join(f"{name}={broker.addr}" for name, broker in brokers.items())
        brokers["a"].run("shard", "set", listed)
        app = stack.enter_context(leasemq.App(shards=listed, timeout=PATIENCE))
        admin = admin_of(app)
        for name, broker in brokers.items():
            create_group(broker)
            app.shard(name).send_batch("t", [1, 2])
            reject_all(broker, tmp_path)
        dead = admin.dead_jobs("g")
        assert ([job.shard for job in dead], len(admin.dead_jobs("g", limit=3))) == (["a", "a", "b", "b"], 3)
        with pytest.raises(ValueError, match="the Admin of its shard"):
            admin.drop_dead("g", id=dead[0].id)
        assert admin_of(app.shard(dead[0].shard)).drop_dead("g", id=dead[0].id) == 1
        assert admin.retry_dead("g", everything=True) == admin.backlog("g").ready == 3

        admin.pause_key("g", "k", duration="1h")
        admin.put_schedule("s", "x", topic="t", every="1h")
        assert all(keys(broker)["k"]["pause_ms"] > 0 and "s" in schedules(broker) for broker in brokers.values())
        assert [admin.delete_schedule("s"), admin.delete_schedule("s")] == [True, False]

        brokers["a"].run("group", "delete", "g", "--yes")
        with pytest.raises(leasemq.Refused) as refusal:
            admin.pause_group("g", duration="1h")
        assert refusal.value.shard == "a"
        assert group_pause_ms(brokers["b"]) > 0


def test_cancelling_a_call_ends_its_process(tmp_path, monkeypatch):
    (tmp_path / "slow").write_text(f"#!/bin/sh\necho $$ >{tmp_path}/pid\nexec sleep {10 * PATIENCE}\n")
    (tmp_path / "slow").chmod(0o700)
    (tmp_path / "pid").touch()
    monkeypatch.setenv("LEASEMQ_BINARY", str(tmp_path / "slow"))

    async def cancel():
        call = asyncio.create_task(leasemq.App().admin.abacklog("g"))
        pid = await asyncio.to_thread(wait_for, (tmp_path / "pid").read_text, "the process")
        call.cancel()
        with pytest.raises(asyncio.CancelledError):
            await call
        return int(pid)

    with pytest.raises(ProcessLookupError):
        os.kill(asyncio.run(cancel()), 0)


def test_the_manual(broker):
    task, others = (block for block in code_blocks("docs/python.md", "python") if "app.admin" in block)
    responses = [SimpleNamespace(status_code=429, headers={"Retry-After": "30"}), SimpleNamespace(status_code=200)]
    responses[1].text = "42"
    names = {"__name__": "manual", "call_provider": lambda _: responses.pop(0)}
    exec(task, names)
    app, answer = names["app"], names["answer"]
    with inline(app) as queue:
        job = answer.options(order_key="tenant-7").send("?")
        queue.drain()
        assert queue.pauses == [("tasks", "tenant-7", 30)]
        queue.drain(delayed=True)
        assert job.wait() == "42"
    with Broker(app, timeout=PATIENCE) as broker:
        broker.run("group", "create", "tasks")
        exec(others, names)
        assert (keys(broker, "tasks")["tenant-7"]["max_rate"], list(schedules(broker))) == (100, ["digest-7"])


def test_inline_records_timed_pauses_and_refuses_the_other_calls(admin_of):
    with reserved_port() as port:
        app = leasemq.App(shards=f"a=127.0.0.1:{port},b=127.0.0.1:{port}")
        app.handler("t", group="g")(lambda _: app.admin.pause_key(duration=1))
        admin = admin_of(app)
        with inline(app) as queue:
            admin.pause_group("g", duration="1m")
            assert queue.pauses == [("g", "", 60)]
            for call in [
                lambda: admin.pause_group("g", duration="forever"),
                lambda: admin.drop_dead("g", everything=True),
                lambda: admin.delete_schedule("s"),
            ]:
                with pytest.raises(leasemq.Error, match=r"use leasemq\.testing\.Broker"):
                    call()
            app.send("t", "x")
            with pytest.raises(ValueError, match="has no order key"):
                queue.drain()


def test_each_method_has_an_asynchronous_form_and_its_help():
    methods = {name: method for name, method in vars(leasemq.Admin).items() if not name.startswith("_")}
    blocking = [name for name, method in methods.items() if not inspect.iscoroutinefunction(method)]
    assert sorted(methods) == sorted([*blocking, *(f"a{name}" for name in blocking)])
    assert all(method.__name__ == name and method.__doc__ for name, method in methods.items())
    assert "duration" in inspect.signature(leasemq.Admin.apause_key).parameters


@both_type_checkers
def test_the_calls_are_typed(tmp_path, checker):
    source = """
        import leasemq

        app = leasemq.App()

        async def main() -> None:
            app.admin.pause_key(duration=30)
            await app.admin.apause_group("g", duration="forever")
            ready: int = app.admin.backlog("g").ready
            jobs: list[leasemq.DeadJob] = await app.admin.adead_jobs("g", tag="x", limit=1)
            app.admin.pause_group("g")  # wrong
            app.admin.set_key_limits("g", "k", rate=100)  # wrong
            app.admin.drop_dead("g", tag=None)  # wrong
            count: str = await app.admin.aretry_dead("g", everything=True)  # wrong
    """
    check_types(tmp_path, checker, source)
