"""The module shop.tasks of test_django.py. Without a database, its tasks report through their results and a file."""

import asyncio
import os
import time

from django.dispatch import receiver
from django.tasks import signals, task

import leasemq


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


def plain():
    note("a plain function has run")
