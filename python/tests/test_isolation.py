"""One job does not affect the next: neither with its context variables nor with its memory."""

import asyncio
import contextvars
import decimal

import pytest
from conftest import both_kinds

import leasemq
from leasemq.testing import inline


@pytest.mark.parametrize("other_handler", ["", "app.handler('u', group='g')(print)"], ids=["main thread", "own thread"])
def test_a_job_gets_a_copy_of_the_context_of_its_thread(project, sender, other_handler):
    project.write(f"""
        import contextvars, decimal
        user = contextvars.ContextVar("user")
        app.on_thread_start(lambda: user.set("nobody"))
        {other_handler}

        @app.handler("t", group="g")
        def handle(job):
            note(user.get(), decimal.getcontext().prec)
            user.set(job.text())
            decimal.getcontext().prec = 2
    """)
    sender.send_batch("t", ["ada", "bob"])
    assert project.drain() == ["nobody 28"] * 2


@pytest.mark.parametrize("drain", [lambda queue: queue.drain(), lambda queue: asyncio.run(queue.adrain())])
def test_an_inline_job_gets_a_copy_of_the_context(drain):
    app, user, seen = leasemq.App(), contextvars.ContextVar("user", default="nobody"), []

    @app.task
    def plain():
        seen.append((user.get(), decimal.getcontext().prec))
        user.set("ada")
        decimal.getcontext().prec = 2

    @app.task
    async def awaited():
        plain()

    with inline(app) as queue, decimal.localcontext():
        for task in (plain, plain, awaited, awaited, plain):
            task.send()
        drain(queue)
        assert seen == [("nobody", 28)] * 5
        assert (user.get(), decimal.getcontext().prec) == ("nobody", 28)


def test_the_jobs_of_a_thread_share_its_django_cache_client(project, sender):
    project.write("""
        import django
        from django.conf import settings
        from django.core.cache import caches
        settings.configure(CACHES={
            "default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"},
            "unused": {"BACKEND": "not.installed.Cache"},
        })
        django.setup()
        used = []
        app.handler("t", group="g")(lambda job: used.append(caches["default"]))
        app.on_shutdown(lambda: note(len(used), used[0] is used[1]))
    """)
    sender.send_batch("t", [1, 2])
    assert project.drain() == ["2 True"]


LEAK_CHECK = """
        import gc, weakref
        gc.disable()
        class Large: pass
        made = weakref.WeakSet()

        def allocate():
            made.add(large := Large())
            return large

        @app.around_job
        def hook(job):
            yield

        def count_jobs():
            return sum(type(x) is leasemq.Job and x.id != "" for x in gc.get_objects())

        @app.on_shutdown
        def count():
            deadline = time.monotonic() + 60  # the thread that has reported the last outcome may not have returned yet
            while (made or count_jobs() > 1) and time.monotonic() < deadline:
                time.sleep(0.01)
            note(len(made), count_jobs())
"""


def assert_nothing_is_kept(project):
    variables, jobs = map(int, project.drain()[0].split())
    assert variables == 0
    assert jobs <= 1  # the context of the event loop's thread can have the last one


@both_kinds
def test_a_failed_job_frees_its_variables_without_the_garbage_collector(project, sender, kind, wait):
    project.group("--max-failures", "1")
    project.write(f"""{LEAK_CHECK}
        @app.handler("t", group="g")
        {kind} handle(job):
            large = allocate()
            if job.text() == "group":
                raise ExceptionGroup("both", [leasemq.Reject(), ValueError()])
            if job.text() == "error":
                raise ValueError
    """)
    sender.send_batch("t", ["error", "group", "fine"] * 2)
    assert_nothing_is_kept(project)


def test_a_batch_frees_its_variables_without_the_garbage_collector(project, sender):
    project.group("--max-failures", "1")
    project.write(f"""{LEAK_CHECK}
        @app.batch_handler("t", group="g", size=2)
        def handle(jobs):
            large, outcomes = allocate(), []
            # A raise after the first outcome would leave a reference cycle that only the handler can end.
            for number in [job.json() for job in jobs]:
                try:
                    1 / number
                except ZeroDivisionError as error:
                    outcomes.append(error)
            return outcomes
    """)
    sender.send_batch("t", [0, 0, "no JSON", 0, 0, "no JSON"])
    assert_nothing_is_kept(project)
