"""Django's database connections around jobs, and the Django example."""

import os
import shutil
import subprocess
import sys
import tempfile
import textwrap
from pathlib import Path

import pytest
from conftest import PATIENCE, ROOT, code_blocks, long

INITDB = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
SQLITE = {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}


class Postgres:
    """A server that listens only on a Unix socket in its directory."""

    def __init__(self, directory):
        self.directory = directory
        self.programs = Path(INITDB).parent
        self.user = "nobody" if os.geteuid() == 0 else None  # PostgreSQL refuses to run as root
        if self.user:
            shutil.chown(directory, self.user)
        self.run("initdb", "--username", "test", "--auth", "trust", "--no-sync", "--no-locale", "--encoding", "UTF8")

    def run(self, program, *arguments):
        command = [self.programs / program, "--pgdata", "data", *arguments]
        subprocess.run(command, cwd=self.directory, user=self.user, check=True, timeout=PATIENCE)

    def control(self, action):
        self.run("pg_ctl", action, "--mode", "fast", "--log", "log", "--options", f"-h '' -k {self.directory} -F")


@pytest.fixture(scope="module")
def postgres():
    if not INITDB:
        pytest.skip("needs PostgreSQL")
    with tempfile.TemporaryDirectory() as directory:  # another user cannot enter pytest's directories
        server = Postgres(directory)
        server.control("start")
        yield server
        server.control("stop")


def write_site(project, database, jobs, models=""):
    """Writes a project whose app is shop.jobs:app, as in the manual."""
    (shop := project.directory / "shop").mkdir()
    settings = f"INSTALLED_APPS = ['leasemq.django', 'shop']\nDATABASES = {{'default': {database}}}"
    (project.directory / "settings.py").write_text(settings)
    (shop / "jobs.py").write_text(code_blocks("docs/django.md", "python")[-1])
    (shop / "models.py").write_text(textwrap.dedent(models))
    project.write("")
    (shop / "tasks.py").write_text("from worker import asyncio, note\nfrom .jobs import app\n" + textwrap.dedent(jobs))


def start(project, *flags):
    command = [sys.executable, "-m", "django", "leasemq_worker", "--settings=settings", "--app=shop.jobs:app", *flags]
    project.workers.append(subprocess.Popen(command, cwd=project.directory, env=project.broker.env))
    return project.workers[-1]


def test_async_jobs_have_their_own_connections_and_a_model_can_import_the_app(project, sender):
    models = """
        from django.db import models
        from .jobs import app

        class Row(models.Model):
            id = models.BigAutoField(primary_key=True)
    """
    jobs = """
        from asgiref.sync import sync_to_async
        from django.db import connection, connections
        from .models import Row

        reading, other_is_done, used = asyncio.Event(), asyncio.Event(), []

        @app.on_startup
        def fill():
            with connection.schema_editor() as editor:
                editor.create_model(Row)
            Row.objects.bulk_create(Row() for _ in range(3))

        @app.handler("t", group="g", concurrency=4)
        async def handle(job):
            used.append(await sync_to_async(lambda: connections["default"])())
            if job.text() == "read":
                async for row in Row.objects.aiterator(chunk_size=1):
                    reading.set()
                    await other_is_done.wait()
                    note(row.id)
            elif job.text() == "other":
                await reading.wait()
                await Row.objects.acount()
                await app.await_result(await app.asend("t", "starts meanwhile"))
                other_is_done.set()

        app.on_shutdown(lambda: note(len({id(c) for c in used}), [c for c in used if c.connection]))
    """
    project.group("--max-failures", "1")
    write_site(project, SQLITE, jobs, models)
    sender.send_batch("t", ["read", "other"])
    assert start(project, "--until-empty").wait(PATIENCE) == 0
    assert project.notes() == ["1", "2", "3", "3 []"]


def test_connections_are_handled_without_the_command_too(project, sender):
    project.write(f"""
        import django
        from django.conf import settings
        from django.db import connection
        settings.configure(DATABASES={{"default": {SQLITE}}})
        django.setup()

        @app.handler("t", group="g")
        def handle(job):
            note(connection.connection)
            connection.ensure_connection()
    """)
    sender.send_batch("t", [1, 2])
    assert project.drain() == ["None", "None"]


def test_a_job_leaves_nothing_behind_for_the_next_one(project, sender):
    project.write(f"""
        import gc, django
        from django.conf import settings
        from django.core.cache import caches
        from django.db import connection, transaction
        from django.utils import timezone, translation
        settings.configure(DATABASES={{"default": {SQLITE}}})
        django.setup()
        connection.cursor().execute("create table if not exists t (n)")
        timezone.activate(timezone.get_fixed_timezone(60))
        first_cache = caches["default"]
        gc.disable()

        def insert():
            with transaction.atomic():
                yield connection.cursor().execute("insert into t values (1)")

        @app.handler("t", group="g")
        def handle(job):
            with transaction.atomic():
                gc.collect()
                rows = connection.cursor().execute("select * from t").fetchall()
                note(rows, connection.in_atomic_block, translation.get_language(), timezone.get_current_timezone())
            assert caches["default"] is not first_cache
            caches["default"].close = lambda: note("closed")
            translation.activate("de")
            timezone.activate(timezone.get_fixed_timezone(120))
            if job.text() == "generator":
                next(inserting := insert())
                cycle = [inserting]
                cycle.append(cycle)
            else:
                transaction.atomic().__enter__()
                connection.cursor().execute("insert into t values (2)")
    """)
    project.group("--max-failures", "1")
    for body in ("generator", "block", "block"):
        sender.send("t", body, key="one queue")
    assert project.drain() == ["[] True en-us +0100", "closed"] * 3
    assert project.dead_bodies() == []


@long
@pytest.mark.parametrize(
    ("kind", "settings", "failures"),
    [
        ("def", {}, 0),
        ("def", {"CONN_MAX_AGE": None}, 1),
        ("def", {"CONN_MAX_AGE": None, "CONN_HEALTH_CHECKS": True}, 0),
        ("async def", {}, 0),
        ("async def", {"CONN_MAX_AGE": None}, 0),
    ],
)
def test_handlers_recover_from_a_restart_of_the_database(project, sender, postgres, kind, settings, failures):
    database = {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": postgres.directory,
        "USER": "test",
        "NAME": "postgres",
    }
    jobs = f"""
        from asgiref.sync import sync_to_async
        from django.db import connection

        def query():
            with connection.cursor() as cursor:
                cursor.execute("select 42")
                return cursor.fetchone()[0]

        @app.handler("t", group="g")
        {kind} handle(job):
            note(job.text(), {"query()" if kind == "def" else "await sync_to_async(query)()"}, job.failures)
    """
    project.group()
    write_site(project, database | settings, jobs)
    start(project)
    sender.send("t", "before")
    project.notes(1)
    postgres.control("restart")
    sender.send("t", "after")
    assert project.notes(2) == ["before 42 0", f"after 42 {failures}"]


SHOPPER = """
import time
from django.test import Client
from shop.models import Order

web = Client(headers={"host": "localhost"})
for _ in range(8):
    web.post("/orders", {"count": 1})
while Order.objects.filter(total_cents=None).exists():
    time.sleep(0.02)
report = web.post("/reports").json()
while report["status"] in ("READY", "RUNNING"):
    time.sleep(0.02)
    report = web.get("/reports/" + report["id"]).json()
print(report["revenue_cents"])
"""


def test_the_example(project, postgres, read_stderr):
    import psycopg

    example = shutil.copytree(ROOT / "examples/django", project.directory / "example")
    env = project.broker.env | {"PGHOST": postgres.directory, "PGUSER": "test"}
    without_broker = env | {"LEASEMQ_ADDR": "not an address"}  # any send would raise ValueError

    def manage(*arguments, env=env):
        command = [sys.executable, "manage.py", *arguments]
        return subprocess.run(
            command, cwd=example, env=env, check=True, stdout=subprocess.PIPE, timeout=PATIENCE
        ).stdout

    def shop(**options):
        return int(manage("shell", "--verbosity", "0", "--command", SHOPPER, **options))

    with psycopg.connect(host=postgres.directory, user="test", dbname="postgres", autocommit=True) as connection:
        connection.execute("create database shop")
    manage("migrate")
    manage("test", env=without_broker)

    project.workers.append(subprocess.Popen([sys.executable, "manage.py", "leasemq_worker"], cwd=example, env=env))
    assert shop() == 8 * 350
    postgres.control("restart")
    assert shop() == 16 * 350
    log = read_stderr()
    assert (log.count("a process is ready"), "failed" in log) == (1, False), log

    with open(example / "mysite/settings.py", "a") as settings:
        print('TASKS["default"]["BACKEND"] = "django.tasks.backends.immediate.ImmediateBackend"', file=settings)
    assert shop(env=without_broker) == 24 * 350
