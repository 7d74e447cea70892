"""The backend for django.tasks, with real workers. This process takes the part of the web server."""

import asyncio
import json
import re
import shutil
import subprocess
import sys
from datetime import UTC, datetime, timedelta

import django
import pytest
from conftest import PATIENCE, code_blocks, delete_messages, wait_for
from django.conf import settings
from django.core import checks
from django.core.management import CommandError, call_command
from django.tasks import default_task_backend, signals
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist, TaskResultMismatch
from django.test import override_settings
from django.urls.converters import SlugConverter

import leasemq
from leasemq._sender import history
from leasemq.django import _tasks

APPS = ["leasemq.django"]
settings.configure(INSTALLED_APPS=APPS)
django.setup()

import django_tasks as tasks  # noqa: E402

ASAP = {"back_off": "none"}


class Site:
    """A project whose app shop imports the tasks of django_tasks.py."""

    def __init__(self, project, stack):
        self.project, self.stack = project, stack
        shutil.copy(tasks.__file__, project.directory)
        (project.directory / "shop").mkdir()
        (project.directory / "shop/tasks.py").write_text("import django_tasks")

    def configure(self, queues=("default", "mail"), source="", **options):
        entry = {"BACKEND": "leasemq.django.Backend", "QUEUES": list(queues), "OPTIONS": options}
        text = f"INSTALLED_APPS = {[*APPS, 'shop']}\nTASKS = {{'default': {entry}}}\n{source}"
        (self.project.directory / "settings.py").write_text(text)
        own = entry | {"OPTIONS": {"addr": self.project.broker.addr, "timeout": PATIENCE}}
        self.stack.append(override_settings(TASKS={"default": own}))
        self.stack[-1].enable()

    def start(self, *flags, **options):
        command = [sys.executable, "-m", "django", "leasemq_worker", "--settings", "settings", *flags]
        worker = subprocess.Popen(command, cwd=self.project.directory, env=self.project.broker.env, **options)
        self.project.workers.append(worker)
        return worker

    def drain(self, *flags):
        assert self.start("--until-empty", *flags).wait(PATIENCE) == 0

    def signals(self, result):
        return [line.split(" ", 2)[2] for line in self.project.notes() if line.startswith(f"{result.id} Backend ")]


@pytest.fixture
def site(project):
    site = Site(project, [])
    yield site
    while site.stack:
        site.stack.pop().disable()


def fresh(result):
    return default_task_backend.get_result(result.id)


def test_a_result_follows_its_task_and_survives_a_restart(site):
    site.configure()
    enqueued = []
    signals.task_enqueued.connect(keep := lambda task_result, **_: enqueued.append(task_result))
    began = datetime.now(UTC) - timedelta(milliseconds=10)
    result = tasks.block.using(priority=7, queue_name="mail").enqueue(path="go")
    signals.task_enqueued.disconnect(keep)
    assert enqueued == [result] == [fresh(result)]
    assert (result.status, result.attempts, result.started_at, result.kwargs) == ("READY", 0, None, {"path": "go"})

    site.start()
    site.project.notes(1)
    result.refresh()
    assert (result.status, result.attempts, result.finished_at) == ("RUNNING", 1, None)
    assert began <= result.enqueued_at <= result.started_at == result.last_attempted_at
    (site.project.directory / "go").touch()
    done = wait_for(lambda: (now := fresh(result)).is_finished and now, "the result")
    assert (done.status, done.return_value, done.errors, done.worker_ids) == ("SUCCESSFUL", None, [], result.worker_ids)
    assert done.enqueued_at <= done.started_at <= done.finished_at <= datetime.now(UTC)
    assert site.signals(result) == ["RUNNING", "SUCCESSFUL"]

    site.project.broker.restart()
    assert asyncio.run(tasks.block.aget_result(result.id)) == done
    with pytest.raises(TaskResultMismatch):
        tasks.echo.get_result(result.id)


def test_a_failing_task_runs_once_by_default(site):
    site.configure(rules=ASAP)
    failures = {
        "throw(Declined('card'))": (tasks.Declined, "Declined: card"),
        "throw(leasemq.Reject('no'))": (leasemq.Reject, "Reject: no"),
        "throw(ExceptionGroup('g', [KeyError('k')]))": (KeyError, "KeyError: 'k'"),
        "object()": (TypeError, "Unsupported type"),
        "'x' * 300_000": (ValueError, "the limit is 262144"),
        "os._exit(3)": (leasemq.Error, "exit status 3"),
    }
    results = [tasks.act.using(priority=-1 if "exit" in s else 0).enqueue(s) for s in failures]
    echo, duplicate = tasks.echo.enqueue("receiver fails"), tasks.act.enqueue("throw(leasemq.Duplicate(result=5))")
    site.drain("--queue", "default")
    for result, (kind, text) in zip(map(fresh, results), failures.values(), strict=True):
        (error,) = result.errors
        assert (result.status, result.attempts, error.exception_class) == ("FAILED", 1, kind)
        assert text in error.traceback and result.started_at <= result.finished_at
        assert site.signals(result) == ["RUNNING", f"FAILED {kind.__name__}"][: 1 if kind is leasemq.Error else 2]
    assert (fresh(echo).return_value, fresh(duplicate).return_value) == ([["receiver fails"], {}], 5)


def test_retries_reach_the_context_and_the_result(site):
    site.configure(retries=2, rules=ASAP, concurrency=2)
    result = asyncio.run(tasks.describe.using(priority=-5, queue_name="mail").aenqueue())
    hopeless = tasks.act.enqueue("1 / 0")
    site.drain()
    result.refresh()
    assert result.return_value == [result.id, 2, -5, "mail", "django-mail"]
    assert (result.attempts, [error.exception_class for error in result.errors]) == (2, [tasks.Declined])
    assert result.started_at <= result.last_attempted_at <= result.finished_at
    assert site.signals(result) == ["RUNNING", "RUNNING", "SUCCESSFUL"]
    assert [error.exception_class for error in fresh(hopeless).errors] == [ZeroDivisionError] * 3
    assert site.signals(hopeless) == ["RUNNING"] * 3 + ["FAILED ZeroDivisionError"]


def test_times_keep_their_order_if_their_sources_disagree(site, monkeypatch):
    site.configure(retries=1, rules=ASAP)
    now, hour = django.utils.timezone.now, timedelta(hours=1)
    with monkeypatch.context() as patch:
        patch.setattr(django.utils.timezone, "now", lambda: now() + hour)  # the sender's clock is fast
        early = tasks.echo.enqueue()
    retried = tasks.describe.enqueue()
    site.drain()
    done = fresh(early)
    assert early.enqueued_at == done.enqueued_at == done.started_at == done.last_attempted_at == done.finished_at

    time_of = history._time_of
    monkeypatch.setattr(history, "_time_of", lambda ms: time_of(ms) + hour)  # the first attempt seems to start last
    done = fresh(retried)
    assert done.attempts == 2 and done.enqueued_at < done.started_at == done.last_attempted_at == done.finished_at


def test_priorities_delays_and_queues(site):
    site.configure(queues=[])
    tomorrow = datetime.now(UTC) + timedelta(days=1)
    normal, low, high = (tasks.echo.using(priority=priority).enqueue() for priority in (0, -1, 100))
    delayed, due = (tasks.echo.using(run_after=at).enqueue() for at in (tomorrow, tomorrow - timedelta(days=2)))
    other, cancelled = (tasks.echo.using(queue_name=queue).enqueue() for queue in ("gpu", "default"))
    site.project.broker.run("group", "create", "django-default", "--topic", "django-default", "--profile", "jobs")
    assert leasemq.django.job(tasks.echo, cancelled.id).cancel()
    site.drain()
    started = [line.split()[0] for line in site.project.notes() if "RUNNING" in line]
    assert (started[0], set(started[1:-1]), started[-1]) == (high.id, {normal.id, due.id}, low.id)
    assert (fresh(delayed), fresh(other)) == (delayed, other)
    assert (fresh(cancelled).status, "is cancelled" in fresh(cancelled).errors[0].traceback) == ("FAILED", True)
    site.drain("--queue", "gpu")
    assert fresh(other).status == "SUCCESSFUL"
    with pytest.raises(InvalidTask, match="the queue 'a b' cannot be used"):
        tasks.echo.using(queue_name="a b").enqueue()


def test_times_are_naive_without_use_tz(site):
    site.configure(source="USE_TZ = False")
    with override_settings(USE_TZ=False):
        at = django.utils.timezone.now()
        result = tasks.echo.using(run_after=at).enqueue()
        site.drain()
        result = fresh(result)
        assert result.task.run_after == at <= result.enqueued_at <= result.finished_at <= django.utils.timezone.now()


def test_a_worker_runs_only_tasks_whatever_a_message_names(site, sender):
    site.configure()
    (site.project.directory / "shop/script.py").write_text("open('notes', 'a').write('a module was imported\\n')")
    tags = ["django_tasks.plain", "os.abort", "shop.script.run", "django_tasks.echo.func", ""]
    sent = [sender.send("django-default", "{}", tag=tag) for tag in tags]
    sent += [sender.send("django-default", body, tag="django_tasks.echo") for body in ('{"args":"x"}', '{"x":1}', "[")]
    good = sender.send("django-default", {"args": [1]}, tag="django_tasks.echo")
    site.start()
    known = sent[len(tags) :]
    wait_for(lambda: all((s := sender.status(job)).attempt and s.state != "leased" for job in known), "postponements")
    show = ("group", "show", "django-default")
    wait_for(lambda: site.project.broker.run(*show).count("No running worker") == len(tags), "the unknown tasks")
    assert sender.wait(good, timeout=PATIENCE).json() == fresh(good).return_value == [[1], {}]
    assert not any(sender.status(job).ended for job in sent[:-1])
    assert sender.status(sent[-1]).state == "dead"  # no version of the task can read a body that is no JSON object
    assert {line.split()[0] for line in site.project.notes()} == {good.id}
    foreign = sender.send("other", "{}", tag="django_tasks.echo")
    for id in ("", "123", None, "00000001-0000000000000001", foreign.id, *(job.id for job in sent)):
        with pytest.raises(TaskResultDoesNotExist):
            default_task_backend.get_result(id)


def test_a_compressed_job_from_another_program_has_its_arguments_and_its_result(site):
    site.configure()
    sent = {}
    for compression, length in (("auto", 1000), ("auto", 5000), ("s2", 100_000)):
        argument = "7" + " " * length
        flags = ("--topic", "django-default", "--tag", "django_tasks.act", "--compress", compression, "-o", "json")
        said = site.project.broker.run("send", *flags, json.dumps({"args": [argument]}))
        sent[json.loads(said)["id"]] = argument
    site.drain()
    for id, argument in sent.items():
        result = tasks.act.get_result(id)
        assert (result.args, result.return_value) == ([argument], 7)


def test_only_a_module_for_another_queue_is_skipped(tmp_path, monkeypatch, caplog):
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(sys.modules, "celery", None)
    for name, needed in (("reusable", "celery"), ("broken", "misspelled")):
        (tmp_path / name).mkdir()
        (tmp_path / name / "tasks.py").write_text(f"import {needed}")
    with override_settings(INSTALLED_APPS=[*APPS, "reusable"]):
        assert "django_tasks.echo" in _tasks.discover()
    assert "skipped reusable.tasks, which needs celery" in caplog.text
    with override_settings(INSTALLED_APPS=[*APPS, "broken"]), pytest.raises(ModuleNotFoundError, match="misspelled"):
        _tasks.discover()


def test_tasks_that_are_imported_lazily_are_found(tmp_path, monkeypatch, caplog):
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "store/tasks").mkdir(parents=True)
    paths = ["store/mail", "store/bills", "store/stock", "store/tasks/nested", "library", "other_library"]
    for path in paths:
        (tmp_path / f"{path}.py").write_text("from django.tasks import task\n@task\ndef work(): ...\n")
    (tmp_path / "store/tasks/more.py").write_text("lazy import other_library")
    imports = ["from ..mail import work", "import store.bills", "import store.stock", "from . import nested, more"]
    imports += ["from library import work as of_library", "import optional_dependency"]
    (tmp_path / "store/tasks/__init__.py").write_text("".join(f"lazy {line}\n" for line in imports))
    monkeypatch.setattr(_tasks, "_known", {})
    try:
        with override_settings(INSTALLED_APPS=[*APPS, "store"]):
            assert {path.replace("/", ".") + ".work" for path in paths} <= _tasks.discover().keys()
    finally:
        for path in [*paths, "store/tasks", "store/tasks/more", "store"]:
            sys.modules.pop(path.replace("/", "."), None)
    assert caplog.text.count("skipped") == 1
    assert "skipped the lazy import of store.tasks:optional_dependency" in caplog.text


def test_the_app_of_a_backend_adds_its_hooks_and_handlers(site, sender):
    site.configure(app="worker:app")
    site.project.write("""
        @app.around_job
        def hook(job):
            note("hook", job.topic)
            yield

        app.handler("t", group="g")(print)
    """)
    tasks.echo.enqueue()
    sender.send("t", "x")
    site.drain()
    assert {"hook django-default", "hook t"} <= set(site.project.notes())


def test_the_command_refuses_mistakes(site):
    site.configure()
    with pytest.raises(CommandError, match="does not have the BACKEND"):
        call_command("leasemq_worker", backend="other")
    for flags, error in {
        "--queue gpu": "has no queue gpu; it has default, mail",
        "--wrokers 2": "--wrokers",
        "--until-empty --workers=2 reports": "unexpected argument 'reports'",
    }.items():
        worker = site.start(*flags.split(), stderr=subprocess.PIPE, text=True)
        assert (error in worker.communicate(timeout=PATIENCE)[1], worker.returncode) == (True, 2)


@pytest.mark.parametrize(
    ("entry", "error"),
    [
        ({"OPTIONS": {"adr": "x"}}, "'adr' is unknown"),
        ({"OPTIONS": {"addr": "http://x"}}, "is not like 127.0.0.1:7650"),
        ({"OPTIONS": {"retries": -1}}, "retries must be an int"),
        ({"OPTIONS": {"concurrency": "4"}}, "concurrency must be an int"),
        ({"OPTIONS": {"topic_prefix": "a/"}}, "is invalid"),
        ({"OPTIONS": {"rules": 5}}, "must be a mapping"),
        ({"OPTIONS": {"app": "nowhere:app"}}, "there is no module nowhere"),
        ({"OPTIONS": {"app": "worker:app", "addr": "x"}}, "pass addr to that App"),
        ({"QUEUES": ["a b"]}, "the queue 'a b' cannot be used"),
    ],
)
def test_the_system_check_finds_mistakes(entry, error):
    with override_settings(TASKS={"default": {"BACKEND": "leasemq.django.Backend", **entry}}):
        (problem,) = checks.run_checks()
    assert (problem.id, error in problem.msg) == ("leasemq.E001", True), problem


@pytest.mark.parametrize(
    ("other", "topic"),
    [
        ({"OPTIONS": {"retries": 3}}, "django-default"),
        ({"QUEUES": []}, "django-default"),
        ({"QUEUES": ["django-default"], "OPTIONS": {"topic_prefix": ""}}, "django-default"),
        ({"QUEUES": ["mail"]}, None),
        ({"OPTIONS": {"topic_prefix": "other-"}}, None),
        ({"OPTIONS": {"addr": "127.0.0.1:1"}}, None),
    ],
)
def test_the_system_check_warns_about_backends_that_share_a_topic(other, topic):
    entry = {"BACKEND": "leasemq.django.Backend"}
    with override_settings(TASKS={"default": entry, "other": entry | other}):
        problems = [(problem.id, f"share the topic {topic}," in problem.msg) for problem in checks.run_checks()]
    assert problems == ([("leasemq.W001", True)] if topic else [])


def test_an_undecodable_file_name_arrives_equal(site):
    site.configure()
    result = tasks.echo.enqueue("caf\udce9")
    assert fresh(result).args == ["caf\udce9"]
    site.drain()
    assert fresh(result).return_value == [["caf\udce9"], {}]


def test_the_settings_of_the_manual_pass_the_check():
    page = {"INSTALLED_APPS": []}
    exec(code_blocks("docs/django.md", "python")[0], page)
    with override_settings(INSTALLED_APPS=page["INSTALLED_APPS"], TASKS=page["TASKS"]):
        assert checks.run_checks() == []


@pytest.mark.parametrize(
    ("apps", "error"),
    [(APPS, "(leasemq.E001) TASKS['default']['OPTIONS']: 'adr'"), ([], 'add "leasemq.django" to INSTALLED_APPS')],
)
def test_a_project_whose_views_import_its_tasks_is_told_of_mistakes(tmp_path, apps, error):
    """This needs a new process, because Django has a check for tasks only once django.tasks is imported."""
    entry = {"BACKEND": "leasemq.django.Backend", "OPTIONS": {"adr": "x"}}
    settings = f"INSTALLED_APPS = {apps}\nROOT_URLCONF = 'urls'\nTASKS = {{'default': {entry}}}"
    (tmp_path / "settings.py").write_text(settings)
    (tmp_path / "urls.py").write_text("import django_tasks\nurlpatterns = []")
    shutil.copy(tasks.__file__, tmp_path)
    command = [sys.executable, "-m", "django", "check", "--settings", "settings"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE)
    assert (done.returncode, error in done.stderr) == (1, True), done.stderr


def test_a_guessed_id_finds_no_result(site):
    site.configure()
    own, other = tasks.echo.enqueue("own"), tasks.echo.enqueue("secret")
    site.drain()
    assert fresh(other).return_value == [["secret"], {}]
    assert len(other.id) < 64  # Django's limit
    message_id, own_token = other.id.partition("_")[0], own.id.partition("_")[2]
    assert re.fullmatch(SlugConverter.regex, own.id)
    for guess in (message_id, f"{message_id}_", f"{message_id}_{own_token}", f"{message_id}_\u00fc"):
        with pytest.raises(TaskResultDoesNotExist):
            tasks.echo.get_result(guess)
        job = leasemq.django.job(tasks.echo, guess)
        for call in (job.wait, job.status, job.steps, job.cancel, lambda job=job: job.signal("go", 1)):
            with pytest.raises(leasemq.JobNotFound):
                call()


def test_only_the_right_id_finds_a_result_whose_message_is_deleted(site, broker):
    site.configure()
    own, other = tasks.echo.enqueue("own"), tasks.echo.enqueue("secret")
    site.drain()
    topic = default_task_backend._topic_of("default")
    broker.run("pop", "--topic", topic, "--group", "audit", "--create", "--until-empty")
    delete_messages(broker, topic)
    found = fresh(other)
    assert (found.id, found.return_value, found.args) == (other.id, [["secret"], {}], None)
    assert leasemq.django.job(tasks.echo, other.id).wait(PATIENCE) == [["secret"], {}]
    message_id, own_token = other.id.partition("_")[0], own.id.partition("_")[2]
    for guess in (message_id, f"{message_id}_{own_token}"):
        with pytest.raises(TaskResultDoesNotExist):
            tasks.echo.get_result(guess)
        with pytest.raises(leasemq.JobNotFound):
            leasemq.django.job(tasks.echo, guess).wait(PATIENCE)


def test_a_task_with_steps_finishes_once(site):
    site.configure()
    result, napping = tasks.parent.enqueue("hi"), tasks.napper.enqueue()
    job = leasemq.django.job(tasks.parent, result.id)
    site.start()
    wait_for(lambda: job.status().progress == "go", "the suspension")
    assert fresh(result).status == "READY"
    with pytest.raises(leasemq.JobNotFound):
        leasemq.django.job(tasks.echo, result.id).signal("go", 6)
    job.signal("go", 7)
    assert job.wait(PATIENCE) == fresh(result).return_value == [[["hi"], {"n": 1}], 7, 1]
    *started, finished = site.signals(result)
    assert (set(started), finished) == ({"RUNNING"}, "SUCCESSFUL")
    assert len(leasemq.django.job(tasks.napper, napping.id).wait(PATIENCE)) == 36

    result = tasks.declined_beside_a_paid_step.enqueue()
    job = leasemq.django.job(tasks.declined_beside_a_paid_step, result.id)
    with pytest.raises(leasemq.NotDone, match="step 'charge' has failed: Declined: no"):
        job.wait(PATIENCE)
    assert {step.name: step.state for step in job.steps()} == {"paid": "done", "charge": "failed"}
    assert site.signals(result) == ["RUNNING", "FAILED Failed"]


def test_the_id_of_a_child_finds_its_result_in_every_attempt(site):
    site.configure()
    starter, catcher = tasks.starter.enqueue(), tasks.starter_of_a_failure.enqueue()
    site.start()
    child = leasemq.django.job(tasks.starter, starter.id).wait(PATIENCE)
    assert [line for line in site.project.notes() if line.startswith("child ")] == [f"child {child}"] * 2
    assert leasemq.django.job(tasks.echo, child).wait(PATIENCE) == [["x"], {}]
    assert tasks.echo.get_result(child).return_value == [["x"], {}]
    with pytest.raises(TaskResultDoesNotExist):
        tasks.echo.get_result(child.partition("_")[0])
    last, failed = leasemq.django.job(tasks.starter_of_a_failure, catcher.id).wait(PATIENCE)
    assert (tasks.echo.get_result(last).args, tasks.act.get_result(failed).status) == (["y"], "FAILED")
