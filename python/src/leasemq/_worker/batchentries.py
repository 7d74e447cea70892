"""Which of the entries that a batch handler has returned belongs to which job."""

from __future__ import annotations

import inspect
from collections.abc import Mapping, Sequence

from .._errors import Duplicate
from .._job import Job
from .errorgroups import choose


class _InOrder(list[object]):
    """One entry for each job, in the order in which the handler has received the jobs."""


class ListOfResults(TypeError):
    """The entry of each job whose handler has returned its results in a list. It stops the worker."""

    def __init__(self) -> None:
        super().__init__(
            "a batch handler has returned its results in a list, whose order may not be that of its jobs:"
            " return a dict from each job to its result, as in {job: compute(job) for job in jobs}."
            " Use dict(zip(jobs, results)) only with a list of jobs that has the order of the results"
        )


def arrange(returned: object, jobs: Sequence[Job], argument: Sequence[object], stores_results: bool) -> object:
    """Returns the entries in the order of jobs, or what the handler has returned if that is not one entry per job.

    ``argument`` is the list that the handler got, and may have changed.
    """
    if isinstance(returned, Mapping):
        missing = "the dict that the batch handler has returned lacks this job; its keys must be the Job objects"
        return _InOrder(returned[job] if job in returned else TypeError(missing) for job in jobs)
    if isinstance(returned, _InOrder) or not isinstance(returned, list | tuple):
        return returned
    if any(_has_result(entry, stores_results) for entry in returned):
        return _InOrder(ListOfResults() for _ in jobs)
    if len(returned) != len(jobs):
        return returned
    # A filter in place can also leave a moved job at its old index.
    elsewhere = {id(job) for i, job in enumerate(argument) if i >= len(jobs) or job is not jobs[i]}
    moved = [
        returned[i]
        for i, job in enumerate(jobs)
        if i >= len(argument) or argument[i] is not job or id(job) in elsewhere
    ]
    if len({_effect(entry) for entry in moved}) > 1:
        text = (
            "the batch handler has filtered or reordered its jobs, so it is unknown to which of them the entries of"
            " its list belong: return a dict from each job to its entry"
        )
        return _InOrder(TypeError(text) for _ in jobs)
    return returned


def _has_result(entry: object, stores_results: bool) -> bool:
    error = error_of_entry(entry)
    if isinstance(error, Duplicate):
        return error.result is not None
    return stores_results and error is None and entry is not None


def _effect(entry: object) -> object:
    """Returns a value that is equal for entries which can be exchanged."""
    error = error_of_entry(entry)
    if error is None or isinstance(error, Duplicate):
        return None
    try:
        return type(error), str(error), getattr(error, "delay_ms", None)
    except Exception:
        return id(entry)


def error_of_entry(entry: object) -> BaseException | None:
    if isinstance(entry, BaseException):
        return choose(entry)
    if entry is Duplicate:
        return Duplicate()
    if isinstance(entry, type) and issubclass(entry, BaseException):
        return TypeError(f"the handler returned the class {entry.__name__} instead of an exception")
    return unfinished(entry)


def unfinished(result: object) -> TypeError | None:
    """Returns an error for a result that stands for work which has not run, such as a generator behind a decorator."""
    if result is not None and (
        inspect.isgenerator(result) or inspect.isasyncgen(result) or inspect.iscoroutine(result)
    ):
        return TypeError(f"the handler returned a {type(result).__name__}, so its work has not run")
    return None
