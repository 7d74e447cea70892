"""Declaring and sending tasks, and what only real workers do with them."""

import asyncio
import enum
import inspect
import json
import os
import pickle
import re
import subprocess
import sys
from collections import deque
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any
from uuid import UUID

import outcomes_app
import pydantic
import pytest
from conftest import PATIENCE, ROOT, api_address, both_type_checkers, check_types, wait_for

import leasemq
from leasemq._sender import tracking
from leasemq.testing import Broker, inline

NOW = datetime(2026, 12, 27, 1, 30, tzinfo=UTC)


class Color(enum.Enum):
    RED = "red"


@dataclass
class Line:
    data: bytes
    count: int = 1


@dataclass
class GiftLine(Line):
    pass


class Order(pydantic.BaseModel):
    order_id: int = pydantic.Field(alias="orderId")

    @pydantic.computed_field
    def twice(self) -> int:
        return 2 * self.order_id


class Event(pydantic.BaseModel, extra="allow"):
    kind: str


@dataclass
class Price:
    cents: int

    def __post_init__(self):
        self.cents *= 100


class Trail(pydantic.BaseModel):
    steps: Annotated[list[str], pydantic.AfterValidator(lambda steps: [*steps, "checked"])]


def echo_task(annotation):
    def echo(value):
        return value

    echo.__annotations__ = {"value": annotation, "return": annotation}
    app = leasemq.App()
    return app, app.task(echo)


@pytest.mark.parametrize(
    ("annotation", "value", "text"),
    [
        (str, "é", '"é"'),
        (datetime, NOW, '"2026-12-27T01:30:00Z"'),
        (date, NOW.date(), '"2026-12-27"'),
        (UUID, UUID(int=1), '"00000000-0000-0000-0000-000000000001"'),
        (Decimal, Decimal("1.10"), '"1.10"'),
        (Color, Color.RED, '"red"'),
        (bytes, b"\xfb\xff", '"+/8="'),
        (dict[int, list[Line]], {1: [Line(b"\xfb\xff")]}, '{"1":[{"data":"+/8=","count":1}]}'),
        (set[int] | None, {1}, "[1]"),
        (frozenset[bytes], frozenset([b"\xfb\xff"]), '["+/8="]'),
        (Order, Order(orderId=1), '{"orderId":1}'),
        (Event, Event(kind="a", more=1), '{"kind":"a","more":1}'),
        (Any, {"a": [1, None]}, '{"a":[1,null]}'),
    ],
)
def test_arguments_and_results_keep_their_types(annotation, value, text):
    app, echo = echo_task(annotation)
    with inline(app) as queue:
        job = echo.send(value)
        assert (job.wait(), app.wait(job.id).text()) == (value, text)
        assert queue.sent("tasks")[0].body.decode() == f'{{"value":{text}}}'


@pytest.mark.parametrize(
    ("annotation", "arguments", "says"),
    [
        (int, [], "missing a required argument: 'value'"),
        (int, [1, 2], "too many positional"),
        (int, ["7"], "value: Input should be a valid integer"),
        (str, [b"abcd"], "value: Input should be a valid string"),
        (Line, [Line(b"", "many")], "value.count: Input should be a valid integer"),
        (Annotated[int, pydantic.Field(gt=0)], [0], "greater than 0"),
        (float | None, [float("inf")], "Out of range float"),
        (Any, [object()], "Unable to serialize"),
        (dict, [{"at": NOW}], "value.at: the datetime would arrive as str"),
        (Any, [Order(orderId=1)], "the Order would arrive as dict"),
        (Line | GiftLine, [GiftLine(b"")], "the GiftLine would arrive as Line"),
        (set, [{NOW}], "value: an element would arrive as another type"),
        (deque, [deque([NOW])], "value.0: the datetime would arrive as str"),
        (Event, [Event(kind="a", at=NOW)], "value.at: the datetime would arrive as str"),
        (Any, [{1: 2}], "a key of value: the int would arrive as str"),
        (pydantic.SecretStr, [pydantic.SecretStr("s")], "would arrive masked"),
        (list[Price], [[Price(1)]], "value.0.cents would arrive with another value"),
        (Trail, [Trail(steps=[])], "value.steps would arrive with another value"),
    ],
)
def test_arguments_that_do_not_fit_are_not_sent(annotation, arguments, says):
    app, echo = echo_task(annotation)
    with inline(app) as queue:
        with pytest.raises((TypeError, ValueError), match=f'task "test_tasks.echo": cannot send .*{says}'):
            echo.send(*arguments)
        assert not queue.sent(echo)


@pytest.mark.parametrize(
    ("conversion", "received"),
    [(pydantic.PlainSerializer(round), 1), (pydantic.AfterValidator(lambda value: 2 * value), 2.5)],
)
def test_a_conversion_that_is_applied_once_is_allowed(conversion, received):
    app, echo = echo_task(Annotated[float, conversion])
    with inline(app) as queue:
        echo.send(1.25)
        assert queue.sent(echo) == [{"value": received}]


def test_an_optional_result_that_is_gone_is_not_taken_for_none():
    app, echo = echo_task(int | None)
    with inline(app):
        assert echo.send(None).wait() is None
    without_results = leasemq.App()
    without_results.handler("tasks", group="tasks")(lambda job: None)
    with inline(app, without_results), pytest.raises(leasemq.NoResult):
        echo.send(1).wait()


def test_a_job_is_not_done_because_another_group_has_acked_it(broker):
    app, echo = echo_task(Any)
    with app:
        app._reconfigure({"LEASEMQ_ADDR": broker.addr})
        job = echo.send(1)
        broker.run("pop", "--topic", "tasks", "--group", "audit")
        for ask in (job.wait, job.status, job.follow, lambda: asyncio.run(job.await_result())):
            with pytest.raises(leasemq.Refused, match="only other groups read the topic tasks"):
                ask()
        broker.run("pop", "--topic", "tasks", "--group", "tasks", "--create")
        assert job.status().group == asyncio.run(job.astatus()).group == "tasks"


def test_a_job_is_not_cancelled_while_only_another_group_reads_its_topic(broker):
    app, echo = echo_task(Any)
    with app:
        app._reconfigure({"LEASEMQ_ADDR": broker.addr})
        job, delayed = echo.send(1), echo.options(delay="1h").send(2)
        broker.run("group", "create", "audit", "--topic", "tasks")
        for cancel in (job.cancel, lambda: asyncio.run(job.acancel())):
            with pytest.raises(leasemq.Refused, match="the group tasks does not read the topic tasks yet"):
                cancel()
        assert delayed.cancel() and delayed.cancel()
        broker.run("group", "create", "tasks", "--topic", "tasks")
        assert job.cancel() and job.cancel() and echo.options(delay="1h").send(3).cancel()
        assert [app.status(job.id, group=group).state for group in ("tasks", "audit")] == ["cancelled", "ready"]


def test_calls_that_check_no_token_refuse_the_id_of_a_django_result():
    app, echo = echo_task(Any)
    with inline(app):
        id = f"{echo.send(1).id}_anything"
        for call in (lambda: app.wait(id), lambda: app.cancel(id), echo.job(id).wait, echo.job(id).cancel):
            with pytest.raises(ValueError, match=r"leasemq\.django\.job"):
                call()


def test_a_wait_does_not_stay_with_another_group(broker, monkeypatch):
    monkeypatch.setattr(tracking, "_GROUP_CHECK_MS", 1)
    app, echo = echo_task(Any)
    accept = tracking._Watch.accept

    def start_the_worker_after_the_first_answer(watch, body):
        monkeypatch.setattr(tracking._Watch, "accept", accept)
        broker.run("pop", "--topic", "tasks", "--group", "tasks", "--create")
        return accept(watch, body)

    with app:
        app._reconfigure({"LEASEMQ_ADDR": broker.addr})
        job = echo.send(1)
        broker.run("group", "create", "idle", "--topic", "tasks")
        monkeypatch.setattr(tracking._Watch, "accept", start_the_worker_after_the_first_answer)
        assert job.wait(PATIENCE) is None


@pytest.mark.parametrize(("annotation", "fields"), [(Order, {"orderId": 1}), (Line, {"data": ""})])
def test_an_unknown_field_is_refused_in_arguments_and_ignored_in_results(annotation, fields):
    app, echo = echo_task(annotation)
    newer = leasemq.App()
    newer.task(name=echo.name)(lambda value: value | {"new": 1})
    with inline(app) as queue, pytest.raises(Exception, match=r"decode the arguments: value\.new: "):
        app.send("tasks", {"value": fields | {"new": 1}}, tag=echo.name)
        queue.drain()
    with inline(app, newer):
        assert isinstance(echo.job(app.send("tasks", {"value": fields}, tag=echo.name).id).wait(), annotation)


def test_plain_bodies_take_the_usual_types():
    @dataclass
    class Row:
        values: list

    body = Row([NOW, NOW.date(), UUID(int=1), Decimal("1.10"), Color.RED])
    texts = ["2026-12-27T01:30:00+00:00", "2026-12-27", str(UUID(int=1)), "1.10", "red"]
    app = leasemq.App()
    app.handler("t", group="g", result=True)(lambda job: body)
    with inline(app) as queue:
        result = app.wait(app.send("t", body)).json()
        assert result == json.loads(queue.sent("t")[0].body) == leasemq.Job(body).json() == {"values": texts}
        with pytest.raises(TypeError, match="a Message is not a body"):
            app.send("t", leasemq.Message("x"))


@pytest.mark.parametrize(
    ("options", "function", "says"),
    [
        ({"name": "taken"}, lambda: None, "two tasks have the name taken"),
        ({"name": "a b"}, lambda: None, "no white space"),
        ({"topic": "remote"}, lambda: None, "run in different programs"),
        ({"topic": "handled"}, lambda: None, "already has a handler"),
        ({"retries": 254}, lambda: None, "between 0 and 253"),
        ({"zone": "UTC"}, lambda: None, "zone needs cron"),
        ({"name": "n", "cron": "@daily"}, lambda day: None, "day needs a default"),
        ({}, lambda *names: None, "variadic positional parameter names"),
        ({}, lambda: (yield), "cannot be a generator"),
        ({}, "name", "must be a function, not str"),
    ],
)
def test_a_wrong_task_is_an_error_at_import(options, function, says):
    app = leasemq.App()
    app.task(name="taken")(lambda: None)
    app.remote_task("other", topic="remote")(lambda: None)
    app.handler("handled", group="handled")(print)
    with pytest.raises((TypeError, ValueError), match=says):
        app.task(**options)(function)


def test_a_method_is_a_task_only_if_it_needs_no_instance():
    app = leasemq.App()

    class Mailer:
        def plain(self, to=""): ...

        @classmethod
        def bound(cls, to): ...

        @staticmethod
        def static(to): ...

    for function in (Mailer.plain, Mailer.bound.__func__):
        with pytest.raises(TypeError, match="cannot be a method"):
            app.task(function)
    for function in (Mailer().plain, Mailer.bound, Mailer.static, lambda self: None):
        assert b'"a"' in app.task(function).message("a").body


def test_an_annotation_needs_a_json_form_but_may_be_defined_later(monkeypatch):
    with pytest.raises(TypeError, match=r"has no JSON form: .*Popen"):
        echo_task(subprocess.Popen)
    _, echo = echo_task("Later")
    with pytest.raises(TypeError, match="must exist at run time, but name 'Later'"):
        echo.message(1)
    monkeypatch.setitem(globals(), "Later", int)
    assert echo.message(1).body == b'{"value":1}'


def test_a_task_is_still_a_function():
    deliver = outcomes_app.deliver
    assert (deliver(7, NOW).hook, deliver.__name__, "hook" in inspect.signature(deliver).parameters) == (
        7,
        "deliver",
        1,
    )
    assert pickle.loads(pickle.dumps(deliver)) is deliver
    assert pickle.loads(pickle.dumps(leasemq.Retry("busy", after=2))).delay_ms == 2000
    assert outcomes_app.act("job.progress(); return job.id") != outcomes_app.act("return job.id")
    assert leasemq.current_job(None) is None
    with pytest.raises(LookupError, match="no job is running"):
        leasemq.current_job()


@pytest.mark.parametrize("command", [["-m", "shop.mail"], ["shop/mail.py"], ["-c", "import shop.mail"]], ids=" ".join)
def test_a_script_gives_a_task_the_name_that_a_worker_does(tmp_path, command):
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/__init__.py").write_text("import leasemq\napp = leasemq.App()")
    (tmp_path / "shop/mail.py").write_text(
        "from shop import app\n@app.task\ndef welcome(): pass\nimport shop.mail\nprint(welcome.name)"
    )
    env = os.environ | {"PYTHONPATH": os.pathsep.join([str(tmp_path), *sys.path])}
    output = subprocess.check_output([sys.executable, *command], cwd=tmp_path, env=env, text=True, timeout=PATIENCE)
    assert set(output.split()) == {"shop.mail.welcome"}


def test_an_older_deployment_leaves_new_jobs_to_the_next(project, sender, capfd):
    project.write("""
        app.configure_tasks(max_failures=1)
        @app.task(retries=0)
        def greet(name: str):
            note(name)
    """)
    calls = [("greet", {"name": "old"}), ("greet", {"name": "new", "loud": True}), ("wave", b"")]
    sent = [sender.send("tasks", body, tag=f"worker.{name}") for name, body in calls]
    old = project.start()
    wait_for(lambda: [sender.status(job).state for job in sent[:2]] == ["done", "retrying"], "the postponement")
    wait_for(lambda: '"worker.wave"' in project.broker.run("group", "show", "tasks"), "the unknown task")
    old.terminate()
    assert old.wait(PATIENCE) == 0
    log = capfd.readouterr().err
    assert 'unknown task "worker.wave"' in log and "cannot decode the arguments: loud: unknown name" in log
    project.write("""
        @app.task(retries=0)
        def greet(name: str, loud: bool = False):
            note(name, loud, leasemq.current_job().failures)
        @app.task
        async def wave():
            note("wave", leasemq.current_job().failures)
    """)
    assert sorted(project.drain()) == ["new True 0", "old", "wave 0"]
    assert [sender.status(job).state for job in sent] == ["done"] * 3


def test_a_worker_declares_priorities_retries_and_schedules(project, broker, sender, capfd):
    project.write("""
        app.configure_tasks("low", max_failures=2)
        app.task(name="many", retries=40)(lambda: None)
        app.task(name="limited", topic="low", retries=5)(lambda: None)
        app.task(name="leap", cron="0 0 29 2 *", zone="Europe/Berlin")(lambda: None)
    """)
    project.drain()
    assert "group=low" in next(line for line in capfd.readouterr().err.splitlines() if "retries" in line)
    assert project.rules("tasks")["max_failures"] == 41
    broker.run("schedule", "pause", "leap")
    project.drain()
    listed = broker.run("schedule", "list")
    assert all(text in listed for text in ("0 0 29 2 *", "Europe/Berlin", "paused")), listed
    sender.send("low", {}, priority="high")


@pytest.mark.parametrize(
    ("rules", "flags", "function", "body"),
    [
        ("", [], "def", "os._exit(9)"),
        ("", ["--progress-timeout", "100ms", "--kill-after", "100ms"], "def", "time.sleep(600)"),
        ("max_total=5", [], "async def", "await asyncio.sleep(600)"),  # leaves the most time to stop
    ],
    ids=["crash", "hang", "time limit"],
)
def test_retries_also_limit_the_failures_that_are_not_exceptions(project, sender, rules, flags, function, body):
    project.write(f"""
        app.configure_tasks(back_off="none", max_failures=2, {rules})
        @app.task(retries=0)
        {function} once():
            {body}
    """)
    sent = sender.send("tasks", {}, tag="worker.once")
    project.drain(*flags)
    assert (sender.status(sent).state, sender.status(sent).attempt) == ("dead", 1)


def test_the_first_failure_imports_nothing(project, sender):
    """Python 3.15 loads modules for its first traceback, which can make the report of a time limit late."""
    project.write("""
        import sys
        app.configure_tasks(back_off="none")
        loaded = set()
        @app.task
        def once():
            if not loaded:
                loaded.update(sys.modules)
                raise ValueError
            note(str(sorted(sys.modules.keys() - loaded)))
    """)
    sender.send("tasks", {}, tag="worker.once")
    project.drain()
    assert project.notes() == ["[]"]


def test_retries_do_not_limit_the_failures_of_a_job_that_no_worker_can_run(project, sender):
    project.write("""
        import leasemq._worker.call
        leasemq._worker.call._MAX_POSTPONED_ATTEMPTS = 0
        app.configure_tasks(back_off="none", max_failures=3)
        app.task(name="once", retries=0)(lambda: None)
    """)
    sent = sender.send("tasks", {"new": 1}, tag="once")
    project.drain()
    assert (sender.status(sent).state, sender.status(sent).attempt) == ("dead", 3)


def test_a_task_that_a_job_defines_does_not_disturb_the_worker(project, sender):
    (project.directory / "late.py").write_text("from worker import app\n@app.task\ndef late(): pass")
    project.write("""
        app.configure_tasks(back_off="none", max_failures=2)
        @app.task
        def importer():
            import late
            note("ran")
    """)
    sent = [sender.send("tasks", {}, tag="worker.importer") for _ in range(2)]
    assert (project.drain(), [sender.status(job).state for job in sent]) == (["ran"] * 2, ["done"] * 2)


def test_a_sender_creates_a_topic_with_priorities(broker):
    app, echo = echo_task(int)
    with app:
        app._reconfigure({"LEASEMQ_ADDR": broker.addr})
        app.send_batch(echo.topic, [echo.message(1)])
        assert echo.options(priority="high").send(2).status().holdup == "no_group"


@pytest.mark.parametrize("kind", ["def", "async def"])
def test_a_shutdown_uses_no_retry_and_a_log_filter_sees_the_job(project, sender, kind):
    project.write(f"""
        import logging
        logging.getLogger("leasemq").addFilter(lambda record: note("logged", leasemq.current_job(None).tag))
        @app.task(retries=0)
        {kind} long():
            note("started")
            while not leasemq.current_job().cancelled:
                time.sleep(0.01)
            raise OSError
    """)
    sent, worker = sender.send("tasks", {}, tag="worker.long"), project.start("--finish-within", "1s")
    project.notes(1)
    worker.terminate()
    worker.wait(PATIENCE)
    assert (project.notes(), sender.status(sent).ended) == (["started", "logged worker.long"], False)


def test_go_python_and_curl_call_each_other(tmp_path):
    program = tmp_path / "interop"
    subprocess.run(["go", "build", "-o", program, "./python/tests/interop"], cwd=ROOT, check=True)
    app = leasemq.App()

    @app.remote_task("go.deliver", topic="go")
    def deliver(hook: int, at: datetime, digest: bytes) -> outcomes_app.Receipt:
        raise NotImplementedError

    @app.remote_task("go.double", topic="go")
    def double(d: timedelta) -> timedelta:
        raise NotImplementedError

    with Broker(app, flags=["--api", "127.0.0.1:0"], timeout=PATIENCE) as broker:
        command = [sys.executable, "-m", "leasemq", "outcomes_app:app"]
        python = subprocess.Popen(command, cwd=Path(__file__).parent, env=broker.env)
        go = subprocess.Popen([program], env=broker.env, stdout=subprocess.PIPE, text=True)
        with python, go:
            try:
                receipt = deliver.send(8, NOW, b"\xfb\xff").wait(PATIENCE)
                assert receipt == outcomes_app.Receipt(8, NOW, Decimal("2.50"), b"\xfb\xff")
                assert go.stdout.readline() == "7 2026-12-27T01:30:00Z 1.10 fbff\n"
                for d in (timedelta(seconds=5), timedelta(days=-400, microseconds=1)):
                    assert double.send(d).wait(PATIENCE) == 2 * d
                api = api_address(broker)
                for topic, tag in (("tasks", "outcomes_app.deliver"), ("go", "go.deliver")):
                    url = f"http://{api}/v1/topics/{topic}/messages?tag={tag}&wait={PATIENCE}s"
                    curl = ["curl", "-fsS", "--noproxy", "*", "-d", '{"hook":9,"at":"2026-12-27T01:30:00Z"}', url]
                    assert json.loads(subprocess.check_output(curl))["hook"] == 9
            finally:
                python.terminate()
                go.terminate()


TYPED = """
    from dataclasses import dataclass
    from typing import assert_type
    import leasemq

    app = leasemq.App()

    @dataclass
    class Receipt:
        hook: int

    @app.task(retries=5)
    def deliver(hook: int, *, note: str = "") -> Receipt:
        return Receipt(hook)

    @app.task
    async def count(text: str) -> int:
        return len(text)

    @app.remote_task("resize", topic="go")
    def resize(width: int) -> str:
        raise NotImplementedError

    @app.remote_task("crop", topic="go")
    async def crop(width: int) -> str:
        raise NotImplementedError

    library = leasemq.TaskSet()
    app.include(library)

    @library.task(cron="@daily", skip_if_open=True)
    def prune() -> int:
        return 0

    async def main() -> None:
        assert_type(prune.job(unique_key="k").wait(), int)
        assert_type(await crop.job("id").await_result(), str)
        assert_type(deliver(7), Receipt)
        assert_type(deliver.options(delay="1m").send(7, note="x").wait(), Receipt)
        assert_type(await count("x"), int)
        assert_type(await (await count.asend("x")).await_result(), int)
        assert_type(resize.job("id").wait(), str)
        assert_type(leasemq.current_job(None), leasemq.Job | None)
        assert_type(leasemq.Job({"a": 1}, attempt=2).body, bytes)
        deliver.send("7")  # wrong
        deliver.send(7, notes="x")  # wrong
        deliver.options(priority="urgent")  # wrong
        deliver.options(delay=1).send()  # wrong
        deliver.send(7).wait().missing  # wrong
        await count.asend(1)  # wrong
        resize.send("wide")  # wrong
"""


@both_type_checkers
def test_type_checkers_refuse_wrong_calls_and_know_results(tmp_path, checker):
    check_types(tmp_path, checker, TYPED)


def test_only_tasks_need_pydantic():
    source = (
        "import sys; sys.modules['pydantic'] = sys.modules['typing_extensions'] = None\n"
        "import leasemq.testing, leasemq.__main__\n"
        "leasemq.App().task(lambda: None)"
    )
    done = subprocess.run([sys.executable, "-c", source], capture_output=True, text=True, timeout=PATIENCE)
    assert "ImportError: tasks need pydantic; install leasemq with its extra [tasks]" in done.stderr


def test_a_worker_declares_its_tasks_and_says_why_it_cannot_run_a_job(project, sender, read_stderr):
    project.write("""
        @app.task(cron="0 3 1 1 *")
        def greet(name: str = ""): ...
    """)
    calls = [("wave", b"{}"), ("greet", b'{"loud": true}'), ("greet", b"Ada"), ("greet", b'{"name":')]
    sent = [sender.send("tasks", body, tag=f"worker.{name}") for name, body in calls]
    project.start()
    wait_for(lambda: [sender.status(job).state for job in sent] == ["ready", "retrying", "dead", "dead"], "attempts")
    assert "they are not a JSON object" in sender.status(sent[2]).error

    def times_out_with(job, reason):  # the job is leased for a moment now and then
        with pytest.raises(leasemq.WaitTimeout) as timeout:
            sender.wait(job, timeout=0)
        return reason in str(timeout.value)

    wait_for(lambda: times_out_with(sent[0], 'has postponed it: unknown task "worker.wave"'), "the reason")
    wait_for(lambda: times_out_with(sent[1], "loud: unknown name"), "the reason")
    tasks = json.loads(project.broker.run("task", "list", "--sort", "name", "-o", "json"))
    assert [(task["task"], task["workers"]) for task in tasks] == [("worker.greet", 1), ("worker.wave", 0)]
    assert [note["kind"] for note in tasks[0]["notes"]] == ["failing", "postponed", "next_run"]
    assert [note["kind"] for note in tasks[1]["notes"]] == ["unknown"]
    (advice,) = wait_for(lambda: re.findall(r".*loud: unknown name.*\n", read_stderr()), "the advice")
    assert "correct the sender" in advice and "import" not in advice
