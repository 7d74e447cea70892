"""The module shop.tasks of test_django.py. Without a database, its tasks report through their results and a file."""

import asyncio
import os
import time
from contextlib import suppress

from django.dispatch import receiver
from django.tasks import signals, task

import leasemq
import leasemq.django
from leasemq import step


class Declined(Exception):
    pass


def note(*words):
    with open("notes", "a") as notes:
        notes.write(" ".join(map(str, words)) + "\n")


@receiver([signals.task_started, signals.task_finished])
def record(sender, task_result, **_):
    errors = [error.exception_class.__name__ for error in task_result.errors]
    note(task_result.id, sender.__name__, task_result.status, *errors)
    if task_result.args == ["receiver fails"] and task_result.is_finished:
        raise RuntimeError("in a receiver")


@task
def echo(*args, **kwargs):
    return [args, kwargs]


@task(takes_context=True)
async def describe(context):
    await asyncio.sleep(0)
    result = context.task_result
    if context.attempt == 1:
        raise Declined("first attempt")
    return [result.id, context.attempt, result.task.priority, result.task.queue_name, leasemq.current_job().topic]


@task
def act(source):
    return eval(source)


def throw(error):
    raise error


@task
def block(path):
    while not os.path.exists(path):
        time.sleep(0.02)


@leasemq.django.task(steps=True, takes_context=True)
def parent(context, word):
    echoed = step.call("child", leasemq.django.message(echo.using(queue_name="mail"), word, n=1))
    with suppress(step.Suspended):
        return [echoed, step.wait("go", int), context.attempt]
    return "swallowed"


@leasemq.django.task(steps=True)
async def napper():
    await step.asleep("nap", 0.05)
    return await step.arun("key", step.key)


@leasemq.django.task(step_retries=0)
async def declined_beside_a_paid_step():
    async def decline():
        raise Declined("no")

    await asyncio.gather(step.arun("paid", asyncio.sleep, 0.2), step.arun("charge", decline))


def plain():
    note("a plain function has run")


@leasemq.django.task(steps=True)
def starter():
    note("child", child := step.send("child", leasemq.django.message(echo, "x")))
    step.sleep("nap", 0.05)
    return child


@leasemq.django.task(steps=True)
async def starter_of_a_failure():
    await step.asend("child", leasemq.django.message(echo, "x"))
    try:
        await step.acall("failure", leasemq.django.message(act, "1 / 0"))
    except step.Failed as failure:
        return [await step.asend("last", leasemq.django.message(echo, "y")), failure.id]
