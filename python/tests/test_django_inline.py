"""Django's own test runner, with inline and with the command leasemq_worker."""

import subprocess
import sys
import textwrap

import pytest
from conftest import PATIENCE

FILES = {
    "manage.py": """
        import os
        from django.core.management import execute_from_command_line
        os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
        execute_from_command_line()
    """,
    "settings.py": """
        INSTALLED_APPS = ["leasemq.django", "shop"]
        DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}}
        DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
    """,
    "shop/__init__.py": "",
    "shop/models.py": """
        from django.db import models

        class Row(models.Model):
            pass
    """,
    "shop/jobs.py": """
        import asyncio, leasemq
        from asgiref.sync import sync_to_async
        from django.db import transaction
        from .models import Row

        app, loops = leasemq.App(), []

        @app.on_startup
        def add():
            Row.objects.create()

        @app.on_startup
        async def add_another():
            await Row.objects.acreate()
            loops[:] = [asyncio.get_running_loop()]

        @app.task
        def plain() -> int:
            return Row.objects.count()

        @app.task
        async def awaited() -> int:
            loops.append(asyncio.get_running_loop())
            return await Row.objects.acount()

        @app.task
        async def nested() -> int:
            return await sync_to_async(lambda: awaited.send().wait())()

        def count() -> int:
            return Row.objects.count()

        @app.task(steps=True)
        def in_transaction() -> None:
            with transaction.atomic():
                leasemq.step.run("count", count)

        @app.task(steps=True)
        async def counted() -> int:
            return await leasemq.step.arun("count", transaction.atomic(count))
    """,
}
INLINE_TESTS = """
    import leasemq
    from asgiref.sync import async_to_sync
    from django.test import TestCase
    from leasemq.testing import inline
    from .jobs import app, awaited, counted, in_transaction, loops, nested, plain
    from .models import Row

    class Tests(TestCase):
        def setUp(self):
            Row.objects.create()

        def test_def(self):
            with inline(app):
                assert [task.send().wait() for task in (plain, awaited, awaited)] == [3] * 3
                assert len(loops) == 3 and len(set(loops)) == 1
                assert nested.send().wait() == async_to_sync(Row.objects.acount)() == 3

        def test_steps(self):
            with inline(app):
                assert counted.send().wait() == 3
                with self.assertRaisesRegex(leasemq.Error, "put the transaction inside the step"):
                    in_transaction.send().wait()

        async def test_async_def(self):
            async with inline(app):
                assert [await task.send().await_result() for task in (plain, awaited, nested)] == [3] * 3
                with self.assertRaisesRegex(leasemq.Error, "use async with inline"):
                    plain.send().wait()
"""


def manage(directory, env, files, *arguments):
    for name, text in (FILES | files).items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(textwrap.dedent(text))
    command = [sys.executable, "manage.py", *arguments]
    return subprocess.run(command, cwd=directory, env=env, capture_output=True, text=True, timeout=PATIENCE)


def test_all_kinds_of_jobs_see_the_transaction_of_all_kinds_of_tests(tmp_path):
    done = manage(tmp_path, None, {"shop/tests.py": INLINE_TESTS}, "test")
    assert (done.returncode, "Ran 3 tests" in done.stderr) == (0, True), done.stderr


def test_call_command_does_not_replace_its_caller(broker, tmp_path):
    tests = """
        from django.core.management import call_command
        from django.test import SimpleTestCase

        class Tests(SimpleTestCase):
            def test_worker(self):
                call_command("leasemq_worker", "--until-empty", "--app", "shop.jobs:app")
    """
    done = manage(tmp_path, broker.env, {"shop/tests.py": tests}, "test")
    assert done.returncode == 1
    assert done.stderr.count("CommandError: leasemq_worker cannot be run with call_command") == 1, done.stderr


def start_through_a_command(broker, tmp_path, statement):
    files = {
        "shop/jobs.py": "import leasemq; app = leasemq.App(); app.handler('t', group='g')(lambda job: None)",
        "shop/management/commands/start.py": f"""
            import subprocess, sys, threading, unittest
            from django.core.management import BaseCommand, call_command

            def work():
                call_command("leasemq_worker", "--until-empty", "--app", "shop.jobs:app")

            def pipe_to_python(*arguments):
                script = f"import django; django.setup(); from {{__name__}} import work; work()"
                subprocess.run([sys.executable, *arguments], input=script, text=True)

            class Command(BaseCommand):
                def handle(self, **options):
                    {statement}
        """,
    }
    return manage(tmp_path, broker.env, files, "start")


def test_another_command_starts_the_worker_with_call_command(broker, sender, tmp_path):
    sent = sender.send("t", "x")
    done = start_through_a_command(broker, tmp_path, "work()")
    assert (done.returncode, sender.status(sent).state) == (0, "done"), done.stderr


@pytest.mark.parametrize(
    "statement",
    [
        "thread = threading.Thread(target=work); thread.start(); thread.join()",
        "pipe_to_python()",
        "pipe_to_python('manage.py', 'shell')",
        "unittest.FunctionTestCase(work).debug()",
        "import pytest; pytest.main([__file__, '-s', '--tb=short', '-o', 'python_functions=work'])",
    ],
    ids=["thread", "stdin", "shell", "unittest", "pytest"],
)
def test_call_command_refuses_a_process_that_has_other_work(broker, tmp_path, statement):
    done = start_through_a_command(broker, tmp_path, statement)
    assert "cannot be run with call_command" in done.stdout + done.stderr


def test_the_worker_starts_although_the_settings_change_the_directory(broker, sender, tmp_path):
    files = {
        "settings.py": FILES["settings.py"] + "    import os; os.chdir('shop')",
        "shop/jobs.py": "import leasemq; app = leasemq.App(); app.handler('t', group='g')(lambda job: None)",
    }
    sent = sender.send("t", "x")
    done = manage(tmp_path, broker.env, files, "leasemq_worker", "--app", "shop.jobs:app", "--until-empty", "-c", "2")
    assert (done.returncode, sender.status(sent).state) == (0, "done"), done.stderr
