"""What the workers of tasks do to the filters, schedules and topics that they find."""

import json
import runpy
import subprocess
import sys

import pytest
from conftest import PATIENCE, Project

import leasemq
from leasemq.testing import Broker, inline


def rows(broker, command):
    return json.loads(broker.run(command, "list", "-o", "json"))


def schedules(broker):
    return {row["name"]: (row["topic"], row.get("skip_if_open", False)) for row in rows(broker, "schedule")}


def test_a_worker_refuses_a_filter_that_omits_a_task(project, sender, capfd):
    project.write("""
        app.task(name="gpu")(lambda: None)
        app.task(name="mail")(lambda: None)
    """)
    sent = sender.send("tasks", {}, tag="mail")
    assert project.start("--tag", "gpu", "--until-empty").wait(PATIENCE) == 1
    error = capfd.readouterr().err
    assert 'omits the task "mail"' in error and "topic=" in error
    project.drain()
    assert sender.status(sent).state == "done"


def test_a_schedule_belongs_to_its_topic_and_its_task(project, broker, tmp_path, capfd):
    # Both programs get the task's function from the same file, as from a library.
    source = """
        from gettext import textdomain
        app.task(name="tasks.cleanup", topic={!r}, cron="0 0 29 2 *", skip_if_open={})(textdomain)
    """
    (tmp_path / "other").mkdir()
    other = Project(broker, tmp_path / "other")
    for program, topic, skip in ((project, "a", True), (other, "b", None)):
        program.write(source.format(topic, skip))
        program.drain()
    assert schedules(broker) == {"tasks.cleanup": ("a", True), "tasks.cleanup.b": ("b", False)}
    project.write(source.format("moved", None))
    project.drain()
    assert schedules(broker).keys() == {"tasks.cleanup", "tasks.cleanup.b", "tasks.cleanup.moved"}
    assert "leasemq schedule delete tasks.cleanup" in capfd.readouterr().err


def test_a_deploy_and_its_rollback_change_the_rules_of_the_group(project, broker):
    def deploy(rules):
        project.write(f"app.configure_tasks({rules}); app.task(name='charge')(lambda: None)")
        project.drain()
        shown = json.loads(broker.run("group", "show", "tasks", "-o", "json"))["rules"]
        return shown["max_rate"], shown["rate_per_ms"], shown["max_failures"]

    assert deploy("max_rate='6/m'") == (6, 60_000, 25)
    assert deploy("max_rate='100/s', max_failures=1") == (100, 1000, 1)
    assert deploy("max_rate='6/m'") == (6, 60_000, 1)


def test_a_worker_limits_the_running_jobs_of_its_group(project, broker):
    project.write("app.configure_tasks(max_running=3); app.task(name='render')(lambda: None)")
    project.drain()
    assert json.loads(broker.run("group", "show", "tasks", "-o", "json"))["rules"]["max_running"] == 3


def test_two_programs_in_the_same_directory_keep_their_schedules(project, broker):
    # In containers, many programs have the same directory and the same name for their App.
    for topic in ("shop", "blog"):
        project.write(f"""
            app.task(name="tasks.cleanup", topic="{topic}", cron="0 0 29 2 *")(lambda: None)
            app.task(name="tasks.update_{topic}", topic="{topic}")(lambda: None)
        """)
        project.drain()
    assert schedules(broker) == {"tasks.cleanup": ("shop", False), "tasks.cleanup.blog": ("blog", False)}


def test_a_schedule_that_the_worker_may_not_see_does_not_take_its_name(project, broker):
    project.write("app.task(name='cleanup', topic='own', cron='0 0 29 2 *')(lambda: None)")
    broker.run("topic", "create", "hidden")
    broker.run("schedule", "put", "cleanup", "--topic", "hidden", "--cron", "0 0 29 2 *", "{}")
    broker.run("user", "add", "ada", "--yes", "--password-file", "-", input="secret")
    rights = [word for kind in ("topic", "group") for word in ("--allow", f"consume,look,manage {kind}:own")]
    env = broker.env | {"LEASEMQ_USER": "ada", "LEASEMQ_PASSWORD": "secret"}

    def run(*arguments):
        return subprocess.check_output([env["LEASEMQ_BINARY"], *arguments], input="secret", env=env, text=True)

    run("user", "add", "shop", *rights, "--password-file", "-")
    worker = [sys.executable, "-m", "leasemq", "worker:app", "--until-empty"]
    subprocess.run(worker, cwd=project.directory, env=env | {"LEASEMQ_USER": "shop"}, timeout=PATIENCE, check=True)
    listed = json.loads(run("schedule", "list", "-o", "json"))
    assert {row["name"]: row["topic"] for row in listed} == {"cleanup": "hidden", "cleanup.own": "own"}


def test_a_worker_stores_the_unique_rule_of_each_task(project, broker, sender):
    def stored():
        topic = json.loads(broker.run("topic", "show", "tasks", "-o", "json"))
        assert topic["unique_key_ms"] == 600_000
        return {r["tag"]: (r.get("unique_for_ms"), r["unique_until"]) for r in topic.get("unique_rules", [])}

    project.write("""
        app.configure_tasks(unique_until="started")
        app.task(name="mail")(lambda: None)
        app.task(name="charge", unique_for="2d")(lambda: None)
    """)
    sender.send("tasks", {}, tag="mail")
    project.drain()
    assert stored() == {"mail": (None, "started"), "charge": (2 * 86_400_000, "window")}
    for tag in ("mail", "charge"):
        sender.send("tasks", {}, tag=tag, unique_key=tag)
    project.write("""
        app.task(name="mail", unique_until="ended")(lambda: None)
        app.task(name="charge")(lambda: None)
    """)
    project.drain()
    assert stored()["mail"] == (None, "ended")  # the other rule is removed only after a session timeout
    assert [sender.send("tasks", {}, tag=tag, unique_key=tag).duplicate for tag in ("mail", "charge")] == [False, True]


def test_unique_until_lets_a_done_job_free_its_key(project, sender):
    project.write("""
        app.configure_tasks(unique_until="ended")
        app.task(name="mail")(lambda: None)
    """)
    sender.send("tasks", {}, tag="mail", unique_key="k")
    project.drain()
    assert [sender.send("tasks", {}, tag="mail", unique_key="k").duplicate for _ in range(2)] == [False, True]
    with pytest.raises(ValueError, match="unique_until must be"):
        leasemq.App().configure_tasks(unique_until="done")


def test_a_task_can_have_an_interval(project, broker):
    project.write("app.task(name='poll', every='365d', skip_if_open=True)(lambda: None)")
    project.drain()
    assert [(row["every_ms"], row["skip_if_open"]) for row in rows(broker, "schedule")] == [(365 * 86_400_000, True)]


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"every": 0}, "whole seconds"),
        ({"every": 1.5}, "whole seconds"),
        ({"every": "366d"}, "365 days"),
        ({"every": 1, "cron": "@daily"}, "not both"),
        ({"every": 1, "zone": "UTC"}, "zone needs cron"),
    ],
)
def test_an_invalid_interval_is_refused(options, error):
    with pytest.raises(ValueError, match=error):
        leasemq.App().task(name="poll", **options)(lambda: None)


@pytest.mark.parametrize("unique_for", [0, "31d"])
def test_unique_for_has_limits(unique_for):
    with pytest.raises(ValueError, match="unique_for must be"):
        leasemq.App().configure_tasks(unique_for=unique_for)


def test_the_tasks_of_a_library_send_through_the_app_that_runs(project, broker):
    source = """
        library, unused = leasemq.TaskSet(), leasemq.App()

        @library.task(name="count")
        def count(n: int = 1):
            if n:
                count.send(n - 1)

        @unused.around_send
        def refuse(sending):
            raise leasemq.Reject("sent through the wrong App")
            yield

        app.include(library)
        unused.include(library)
    """
    project.write(source)
    module = runpy.run_path(project.directory / "worker.py")
    app, count = module["app"], module["count"]
    with inline(app) as queue:
        count.send().wait()
        assert queue.sent(count) == [{}, {"n": 0}]
    with Broker(app, timeout=PATIENCE):
        count.send()
    with pytest.raises(leasemq.Reject):
        count.send()

    with leasemq.Sender(broker.addr, timeout=PATIENCE) as sender:
        sent = sender.send("tasks", {}, tag="count")
        project.drain()
        assert sender.status(sent).state == "done"
