"""What the workers of tasks do to the filters, schedules and topics that they find."""

import json

import pytest
from conftest import PATIENCE, Project

import leasemq


def rows(broker, *command):
    listed = [json.loads(line) for line in broker.run(*command, "list", "-o", "json").splitlines()]
    return listed[0] if listed and isinstance(listed[0], list) else listed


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


def test_a_schedule_follows_its_task_and_not_that_of_another_program(project, broker, tmp_path):
    source = "app.task(name='tasks.cleanup', topic={!r}, cron='0 0 29 2 *', skip_if_open={})(lambda: None)"
    (tmp_path / "other").mkdir()
    other = Project(broker, tmp_path / "other")
    for program, topic, skip in ((project, "a", True), (other, "b", None)):
        program.write(source.format(topic, skip))
        program.drain()
    assert schedules(broker) == {"tasks.cleanup": ("a", True), "tasks.cleanup.b": ("b", False)}
    project.write(source.format("moved", None))
    project.drain()
    assert schedules(broker) == {"tasks.cleanup": ("moved", True), "tasks.cleanup.b": ("b", False)}


def test_a_worker_sets_unique_for_on_an_existing_topic(project, broker, sender):
    project.write("""
        app.configure_tasks(unique_for="2d")
        app.task(name="mail")(lambda: None)
    """)
    sender.send("tasks", {}, tag="mail")
    project.drain()
    assert [row["unique_key_ms"] for row in rows(broker, "topic") if row["name"] == "tasks"] == [2 * 86_400_000]


@pytest.mark.parametrize("unique_for", [0, "31d"])
def test_unique_for_has_limits(unique_for):
    with pytest.raises(ValueError, match="unique_for must be"):
        leasemq.App().configure_tasks(unique_for=unique_for)
