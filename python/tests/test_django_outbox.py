"""The option outbox of the Django backend, in a project with ATOMIC_REQUESTS."""

import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
import textwrap

import pytest
from conftest import PATIENCE, Project, leader_of, long, three_nodes, wait_for
from test_django_databases import SQLITE, postgres  # noqa: F401

import leasemq

FILES = {
    "shop/__init__.py": "",
    "shop/tasks.py": """
        from django.tasks import task

        @task(takes_context=True)
        def ship(context, order):
            with open("notes", "a") as notes:
                print(order, context.task_result.id, file=notes)
    """,
    "urls.py": """
        from contextlib import suppress
        from django.db import transaction
        from django.http import HttpResponse
        from django.urls import path
        from shop.tasks import ship

        def order(request, name):
            with suppress(KeyError), transaction.atomic():
                ship.enqueue("nested")
                raise KeyError
            result = ship.enqueue(name)
            assert name != "fails"
            return HttpResponse(result.id)

        urlpatterns = [path("<name>", order)]
    """,
    "jobs.py": "import leasemq\napp = leasemq.App(timeout=0.2)",
    "shop/tests.py": """
        import json
        from django.db import connection
        from django.test import TestCase, TransactionTestCase
        from jobs import app
        from leasemq import outbox
        from leasemq.django.outbox.models import Row
        from leasemq.testing import inline
        from .tasks import ship

        class Rollback(TestCase):
            def test_only_the_committed_task_is_sent(self):
                with self.assertRaises(AssertionError):
                    self.client.get("/fails")
                assert not Row.objects.exists()
                self.client.get("/kept")
                with inline(app) as queue, connection.cursor() as cursor:
                    outbox.relay(cursor, app)
                    assert [json.loads(m.body)["args"] for m in queue.sent("django-default")] == [["kept"]]

            def test_there_is_no_result(self):
                with self.assertRaises(NotImplementedError):
                    ship.enqueue("x").refresh()

        class Flush(TransactionTestCase):
            def test_a(self):
                assert not Row.objects.exists()
                with connection.cursor() as cursor:
                    outbox.add(cursor, outbox.Message(""), topic="t")

            test_b = test_a
    """,
}
REQUEST = """
from django.test import Client
web = Client(raise_request_exception=False)
assert web.get("/fails").status_code == 500
print(web.get("/%s").text)
"""


class Site:
    def __init__(self, project, database, outbox="default"):
        self.project = project
        settings = f"""
            if "mysql" in {database["ENGINE"]!r}:
                __import__("pymysql").install_as_MySQLdb()
            SECRET_KEY, ALLOWED_HOSTS, ROOT_URLCONF = "x", ["*"], "urls"
            INSTALLED_APPS = ["leasemq.django", "leasemq.django.outbox", "shop"]
            DATABASES = {{"default": {database | {"ATOMIC_REQUESTS": True}}}}
            OPTIONS = {{"app": "jobs:app", "outbox": {outbox!r}}}
            TASKS = {{"default": {{"BACKEND": "leasemq.django.Backend", "OPTIONS": OPTIONS}}}}
        """
        (project.directory / "shop").mkdir()
        for name, text in (FILES | {"settings.py": settings}).items():
            (project.directory / name).write_text(textwrap.dedent(text))

    def manage(self, *arguments):
        command = [sys.executable, "-m", "django", *arguments, "--settings=settings"]
        done = subprocess.run(
            command, cwd=self.project.directory, env=self.project.broker.env, capture_output=True, timeout=PATIENCE
        )
        assert done.returncode == 0, done.stderr.decode()
        return done.stdout.decode().strip()

    def order(self, name):
        return f"{name} " + self.manage("shell", "--verbosity=0", "--command", REQUEST % name)


@pytest.fixture
def on_postgres(postgres):  # noqa: F811
    import psycopg

    with psycopg.connect(host=postgres.directory, user="test", dbname="postgres", autocommit=True) as connection:
        connection.execute("drop database if exists shop with (force)")
        connection.execute("create database shop")
    settings = {"ENGINE": "django.db.backends.postgresql", "HOST": postgres.directory, "USER": "test", "NAME": "shop"}
    return settings, f"postgres:///shop?host={postgres.directory}&user=test"


@pytest.fixture
def on_mysql():
    pymysql = pytest.importorskip("pymysql")
    if not (mysqld := shutil.which("mysqld")):
        pytest.skip("needs MySQL")
    with tempfile.TemporaryDirectory() as directory:
        socket = f"{directory}/socket"
        command = [mysqld, "--no-defaults", f"--datadir={directory}/data", *["--user=root"] * (os.geteuid() == 0)]
        subprocess.run([*command, "--initialize-insecure"], check=True, timeout=PATIENCE)
        with subprocess.Popen([*command, "--skip-networking", "--mysqlx=OFF", f"--socket={socket}"]) as server:
            try:
                wait_for(lambda: os.path.exists(socket), "MySQL")
                with pymysql.connect(unix_socket=socket, user="root") as connection:
                    connection.query("create database shop")
                settings = {"ENGINE": "django.db.backends.mysql", "HOST": socket, "USER": "root", "NAME": "shop"}
                yield settings, f"mysql://root@localhost/shop?socket={socket}"
            finally:
                server.kill()


@pytest.mark.parametrize("server", ["on_postgres", pytest.param("on_mysql", marks=long)])
def test_a_view_succeeds_while_the_broker_is_down_and_its_task_runs_later(project, server, request):
    database, url = request.getfixturevalue(server)
    site, broker = Site(project, database), project.broker
    broker.kill()
    site.manage("migrate")
    site.manage("test")
    order = site.order("first")

    env = broker.env | {"LEASEMQ_DATABASE_URL": url}
    project.workers.append(subprocess.Popen([env["LEASEMQ_BINARY"], "outbox", "relay"], env=env))
    broker.restart()
    wait_for(lambda: "django-default" in broker.run("topic", "list"), "the relay")
    site.manage("leasemq_worker", "--until-empty")
    assert project.notes() == [order]


SWITCH = """
from django.core.management import call_command
from django.test import override_settings
from leasemq.django import job
from shop.tasks import ship

call_command("migrate", verbosity=0)
without_outbox = override_settings(TASKS={"default": {"BACKEND": "leasemq.django.Backend"}})
with without_outbox:
    direct = ship.enqueue("direct").id
relayed = ship.enqueue("relayed").id
assert len(direct) != len(relayed)
print(*(job(ship, id).status().state for id in (direct, relayed)))
with without_outbox:
    print(*(job(ship, id).status().state for id in (direct, relayed)))
"""


def test_a_result_id_finds_its_job_after_the_outbox_is_turned_on_or_off(project):
    site = Site(project, SQLITE)
    (project.directory / "jobs.py").write_text(f"import leasemq\napp = leasemq.App(timeout={PATIENCE})")
    assert site.manage("shell", "--verbosity=0", "--command", SWITCH).split() == ["ready"] * 4


CHECKOUT = """
import leasemq.django
from leasemq import step

@leasemq.django.task(steps=True)
def checkout():
    return step.wait("approved", str, timeout="3d")
"""


@long
def test_an_order_is_approved_after_its_key_has_expired_and_the_leader_has_changed(tmp_path, on_postgres):
    database, url = on_postgres
    with three_nodes(tmp_path) as nodes, contextlib.ExitStack() as stack:
        addr, site = ",".join(node.addr for node in nodes.values()), Site(Project(nodes["a"], tmp_path), database)
        (tmp_path / "shop/tasks.py").write_text(CHECKOUT)
        (tmp_path / "urls.py").write_text("urlpatterns = []")
        (tmp_path / "jobs.py").write_text(f"import leasemq\napp = leasemq.App({addr!r}, timeout={PATIENCE})")

        def evaluate(expression):
            program = f"from shop.tasks import *; from leasemq.django import job; print({expression})"
            return site.manage("shell", "--verbosity=0", "--command", program)

        site.manage("migrate")
        nodes["a"].run("topic", "create", "django-default", "--priorities", "--unique-for", "1s")
        env = nodes["a"].env | {"LEASEMQ_DATABASE_URL": url, "LEASEMQ_ADDR": addr}
        for command in (
            [env["LEASEMQ_BINARY"], "outbox", "relay"],
            [sys.executable, "-m", "django", "leasemq_worker", "--settings=settings"],
        ):
            stack.callback(stack.enter_context(subprocess.Popen(command, cwd=tmp_path, env=env)).kill)
        order = f"job(checkout, {evaluate('checkout.enqueue().id')!r})"
        wait_for(lambda: evaluate("Row.objects.count()") == "0", "the relay")  # the shell imports the models
        wait_for(lambda: evaluate(f"{order}.status().state") == "suspended", "the worker")
        sender = stack.enter_context(leasemq.Sender(addr, timeout=PATIENCE))

        def send_younger_key():
            return sender.send("django-default", "", unique_key="younger")

        send_younger_key()
        wait_for(lambda: not send_younger_key().duplicate, "the expiry of the keys")
        leader_of(nodes).kill()
        assert evaluate(f"{order}.signal('approved', 'by Ada')") == "True"
        assert evaluate(f"{order}.wait()") == "by Ada"


@long
def test_sqlite_needs_no_relay(project):
    site = Site(project, SQLITE)
    site.manage("migrate")
    site.manage("makemigrations", "--check", "leasemq_outbox")
    project.broker.kill()
    first = site.order("first")
    project.broker.restart()
    (project.directory / "jobs.py").write_text(f"import leasemq\napp = leasemq.App(timeout={PATIENCE})")
    second = site.order("second")
    site.manage("leasemq_worker", "--until-empty")
    assert sorted(project.notes()) == [first, second]


@long
def test_the_migration_can_be_reversed_and_tests_run_on_sqlite(project):
    site = Site(project, SQLITE)
    site.manage("migrate")
    site.manage("migrate", "leasemq_outbox", "zero")
    assert "leasemq_outbox" not in site.manage("inspectdb")
    site.manage("test")


@long
def test_the_system_check_reports_an_unknown_database(project):
    with pytest.raises(AssertionError, match=r"leasemq\.E001.*outbox must name an entry of DATABASES"):
        Site(project, SQLITE, outbox=True).manage("check")
