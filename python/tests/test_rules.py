"""The group rules that a handler states."""

import re

import pytest
from conftest import PATIENCE, wait_for

import leasemq
from leasemq import _rules


def test_a_handler_creates_its_group_with_its_rules(project, sender):
    project.write("""
        from datetime import datetime, timedelta, timezone

        @app.handler(
            "t", group="g", max_failures=2, back_off="none", ordered=True, max_total=timedelta(minutes=7),
            invisible=90, hold="forever", max_rate=None, from_=datetime(2020, 1, 1, tzinfo=timezone.utc),
        )
        def handle(job):
            note(job.failures)
            raise ValueError
    """)
    sender.send("t", "x")
    assert project.drain() == ["0", "1"]
    flags = "--max-failures 2 --back-off none --ordered --max-total 7m --invisible 90s --hold forever"
    project.broker.run("group", "create", "h", "--profile", "jobs", "--from", "2020-01-01T00:00:00Z", *flags.split())
    assert project.rules("g") == project.rules("h")


@pytest.mark.parametrize(("rule", "says"), [("max_failure=3", "max.failure"), ("max_failures='many'", "max.failures")])
def test_a_wrong_rule_ends_the_worker(project, capfd, rule, says):
    project.write(f'app.handler("t", group="g", {rule})(print)')
    assert project.start().wait(PATIENCE) == 1
    assert re.search(says, capfd.readouterr().err)


def test_the_rate_of_a_key_has_a_period(project):
    project.write('app.handler("t", group="g", max_key_rate="20/m")(print)')
    project.drain()
    rules = project.rules("g")
    assert (rules["max_key_rate"], rules["key_rate_per_ms"]) == (20, 60_000)


def test_a_worker_states_the_bursts_of_its_rates(project):
    project.write('app.handler("t", group="g", max_key_rate="20/m", key_burst=5, max_rate=100, burst=30)(print)')
    project.drain()
    rules = project.rules("g")
    assert (rules["key_burst"], rules["burst"]) == (5, 30)


def test_the_period_of_the_group_is_refused_beside_the_rate_of_a_key(project, capfd):
    project.write('app.handler("t", group="g", max_key_rate=2, rate_per="1m")(print)')
    assert project.start().wait(PATIENCE) == 1
    assert "write the rate per key as 2/m" in capfd.readouterr().err


def test_a_rule_of_the_wrong_type_is_named():
    with pytest.raises(TypeError, match=r"^max_failures must be"):
        leasemq.App().handler("t", group="g", max_failures=[3])


def test_the_durations_are_those_of_the_binary(broker):
    assert set(re.findall(r"(?m)^ +--([a-z-]+) duration", broker.run("group", "create", "--help"))) == {
        *_rules.DURATIONS,
        "timeout",
    }


def test_an_existing_group_gets_the_stated_rules_until_an_operator_sets_them(project, broker):
    project.write('app.handler("t", group="g")(print)')
    project.drain()
    project.write('app.handler("t", group="g", ordered=True, max_rate="30/m", max_failures=1, max_total="1m")(print)')
    project.drain()
    flags = "--profile jobs --ordered --max-rate 30/m --max-failures 1 --max-total 1m"
    broker.run("group", "create", "h", *flags.split())
    assert project.rules("g") == project.rules("h")
    assert "--ordered --max-rate 30 --rate-per 1m (declared by workers)" in broker.run("actions")

    broker.run("group", "update", "g", "--ordered=false")
    project.drain()
    assert not project.rules("g")["ordered"]


def test_a_new_group_has_room_for_the_timeout_of_a_task(project, broker):
    project.write('app.task(name="train", timeout="48h")(lambda: None)')
    project.drain()
    broker.run("group", "create", "h", "--profile", "jobs", "--max-total", "48h")
    assert project.rules("tasks") == project.rules("h")


def test_a_schedule_ends_when_its_task_no_longer_has_it(project, broker):
    broker.run("group", "create", "tasks", "--session-timeout", "2s")
    project.write('app.task(name="cleanup", every="1h")(lambda: None)')
    project.drain()
    assert "cleanup" in broker.run("schedule", "list")
    project.write('app.task(name="cleanup")(lambda: None); app.task(name="added")(lambda: None)')
    project.start()
    wait_for(lambda: "cleanup" not in broker.run("schedule", "list"), "the end of the schedule")
