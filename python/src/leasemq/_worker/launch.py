"""The start of a worker, for ``python -m leasemq`` and ``manage.py leasemq_worker``.

The process becomes ``leasemq work``, which runs the same command line again for each of its children.
"""

from __future__ import annotations

import argparse
import faulthandler
import importlib
import io
import json
import os
import sys
from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import pairwise
from typing import NoReturn

from .. import _settings
from .._app import App, Registry, Subscription, check_count
from .._binary import find_binary
from . import process, serve
from .channel import hide_descriptors
from .serve import UsageError

__all__ = ["UsageError", "import_app", "run"]

_HIDDEN_SETTINGS = "LEASEMQ_PYTHON_HIDDEN_SETTINGS"
"""Tells the children, as JSON, the values of the variables that the App's settings have replaced for the binary."""

_SWITCHES = ("--until-empty", "--behind-proxy", "--persistent", "--tls")
"""The flags of ``leasemq work`` that take no value."""

_REQUIRED_FEATURES = frozenset(
    {"rules", "retire", "result", "output", "fail_delay", "priorities", "schedules", "retries", "tasks", "timeouts"}
    | {"last_attempt", "stack", "steps", "step_recovery", "step_branches", "unique_until", "unique_rules"}
    | {"step_parallel"}
)
"""The features of ``leasemq work`` in version 0.12 that this package uses."""


def import_app(target: str) -> App:
    """Returns the App that "module:app" names. Raises UsageError."""
    module_name, _, attribute = str(target).partition(":")
    attribute = attribute or "app"
    if module_name.endswith(".py") or not all(part.isidentifier() for part in module_name.split(".")):
        raise UsageError(f"{target!r} is not like module:app; for the file jobs/worker.py, write jobs.worker:app")
    try:
        module = importlib.import_module(module_name)
    except ModuleNotFoundError as error:
        if not f"{module_name}.".startswith(f"{error.name}."):
            raise  # an import of the application has failed, and the traceback says where
        raise UsageError(f"there is no module {module_name} in {os.getcwd()} or in Python's path") from None
    app = getattr(module, attribute, None)
    if not isinstance(app, App):
        raise UsageError(f"the module {module_name} has no leasemq.App named {attribute}")
    return app


def run(load: Callable[[], tuple[App, Sequence[str]]], name: str, flags: Sequence[str], refusal: str = "") -> None:
    """Runs a worker. ``load`` returns the App, which errors call ``name``, and topics to select besides --topic.

    ``refusal`` says why this process must not be replaced, if that is so. Raises UsageError or BinaryNotFound.
    """
    selection = _Selection(flags)
    if os.environ.pop("LEASEMQ_WORK_PROTOCOL", None):
        _check_binary()
        _prepare_child()
        of_worker = _restore_hidden_settings()
        app = _load_checked(load, name, selection)
        # The App sends to the broker that its jobs come from, even if a flag has overridden its address.
        app._reconfigure(app._given | of_worker)
        serve.run(app._registry, selection.apply)
        return
    binary, directory = find_binary(), _start_directory()
    app = _load_checked(load, name, selection)
    used = {task.topic for task in app._registry.tasks.values()} | {
        s.topic for s in app._registry.subscriptions.values() if s.tasks
    }
    for topic in app._registry.task_settings.keys() - used:
        print(f"leasemq: warning: configure_tasks names the topic {topic}, which has no tasks", file=sys.stderr)
    if refusal:
        raise UsageError(refusal)
    hidden = json.dumps(_hidden_settings(app._given, flags))
    env = _settings.merge(_settings.with_absolute_paths(app._given)) | {_HIDDEN_SETTINGS: hidden}
    child = [sys.executable, *sys.orig_argv[1:]]  # keeps the interpreter's options
    os.chdir(directory)  # an import may have left it, and the command line can have relative paths
    sys.stdout.flush()
    sys.stderr.flush()
    # Replacing this process means that signals and the exit code need no forwarding.
    os.execve(binary, [binary, "work", "--persistent", *selection.other_flags, "--", *child], env)


def _start_directory() -> str:
    """Returns the working directory at the start of the process. Django's settings may have changed it already."""
    script, typed = getattr(sys.modules["__main__"], "__file__", None) or "", sys.argv[0]
    if typed in sys.orig_argv and script.endswith(os.sep + typed):  # Python has put the directory before the path
        return script.removesuffix(typed)
    return os.getcwd()


def _hidden_settings(given: dict[str, str], flags: Sequence[str]) -> dict[str, str | None]:
    """Returns the variables that must keep their values, or stay unset, although the App overrides them.

    A plain Sender in a job then has the broker and the user that it has in any other process. Where the environment
    names none, or a flag overrides it, the Sender gets those of the worker.
    """

    def is_overridden(name: str, flag: str) -> bool:
        has_flag = any(word.partition("=")[0] == flag for word in flags)
        return bool(value := os.environ.get(name)) and given.get(name, value) != value and not has_flag

    names: Sequence[str] = ()
    if is_overridden(_settings.ADDR, "--addr"):
        names = _settings.VARIABLES
    elif is_overridden(_settings.USER, "--user"):
        names = _settings.USER, _settings.PASSWORD, _settings.PASSWORD_FILE
    return {name: os.environ.get(name) for name in names}


def _restore_hidden_settings() -> dict[str, str]:
    """Undoes in a child what the launcher has changed in the environment. Returns the settings of the worker."""
    of_worker = {name: os.environ[name] for name in _settings.VARIABLES if name in os.environ}
    for name, value in json.loads(os.environ.pop(_HIDDEN_SETTINGS, "{}")).items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value
    return _settings.with_absolute_paths(of_worker)


def _check_binary() -> None:
    process.features = frozenset(os.environ.pop("LEASEMQ_WORK_FEATURES", "").split(","))
    if not _REQUIRED_FEATURES.issubset(process.features):
        raise UsageError("this package needs a leasemq binary of version 0.12 or later: upgrade the binary")


def _prepare_child() -> None:
    hide_descriptors()
    faulthandler.enable()
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)  # a killed process would lose buffered output


def _load_checked(load: Callable[[], tuple[App, Sequence[str]]], name: str, selection: _Selection) -> App:
    app, topics = load()
    app._claim_task_sets()
    if not app._registry.subscriptions:
        raise UsageError(f"{name} has no handlers or tasks; import the modules that define them")
    try:
        for task in app._registry.tasks.values():
            task.load_codec()
    except TypeError as error:
        raise UsageError(str(error)) from None
    selection.topics += topics
    serve.check_green_threads(selection.apply(app._registry))
    return app


def _refuse_arguments(flags: Sequence[str]) -> None:
    """Refuses a word that is not the value of a flag. ``leasemq work`` would run it as a program."""
    for before, word in pairwise(["", *flags]):
        takes_value = before.startswith("-") and "=" not in before and before not in _SWITCHES
        if before in _SWITCHES and word.lower() in ("true", "false"):
            raise UsageError(f"{before} is a switch, so {word!r} is not its value; write {before}={word.lower()}")
        if not takes_value and not word.startswith("-"):
            raise UsageError(f"unexpected argument {word!r}; each value needs its own flag, see --help")


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise UsageError(message)


class _Selection:
    """The flags that apply to the App. To ``leasemq work``, --topic and --group would only be defaults."""

    def __init__(self, flags: Sequence[str]) -> None:
        parser = _Parser(add_help=False, allow_abbrev=False)
        for flag in ("--topic", "--group"):
            parser.add_argument(flag, action="extend", type=lambda names: names.split(","), default=[])
        parser.add_argument("--concurrency", "-c", type=int)
        _refuse_arguments(flags)
        chosen, self.other_flags = parser.parse_known_args(flags)
        self.topics: list[str] = chosen.topic
        self.groups: list[str] = chosen.group
        self.concurrency: int | None = chosen.concurrency

    def apply(self, registry: Registry) -> list[Subscription]:
        """Returns the selected subscriptions. Raises UsageError for a name that selects none."""
        everything = registry.subscriptions.values()
        selected = [
            s for s in everything if s.topic in (self.topics or [s.topic]) and s.group in (self.groups or [s.group])
        ]
        for kind, names in (("topic", self.topics), ("group", self.groups)):
            known = sorted({getattr(s, kind) for s in everything})
            if unknown := [name for name in names if name not in known]:
                raise UsageError(f"--{kind} {unknown[0]!r} is not among the app's {kind}s: {', '.join(known)}")
        if unmatched := {*self.topics} - {s.topic for s in selected}:
            raise UsageError(f"none of the chosen groups reads the topic {min(unmatched)}")
        if unmatched := {*self.groups} - {s.group for s in selected}:
            raise UsageError(f"the group {min(unmatched)} reads none of the chosen topics")
        if self.concurrency is None:
            return selected
        selected = [replace(s, concurrency=self.concurrency) for s in selected]
        try:
            check_count("--concurrency", self.concurrency)
            check_count("--concurrency times the size of a batch", max(s.max_jobs for s in selected))
        except ValueError as error:
            raise UsageError(str(error)) from None
        return selected
