"""Runs the tasks and handlers of an App.

usage: python -m leasemq MODULE:APP [flags]
       python -m leasemq --version

The flags are those of "leasemq work". The most common ones are:

  --workers N        run N processes (default 1)
  --addr HOST:PORT   the broker; overrides the App's address and LEASEMQ_ADDR
  --until-empty      exit when no job is left
  --max-jobs N       replace a process after N jobs
  --max-memory SIZE  replace a process that uses more than SIZE, such as 8GiB
"""

from __future__ import annotations

import faulthandler
import importlib
import io
import os
import sys

from . import _settings, _worker
from ._app import App
from ._binary import find_binary
from ._channel import hide_descriptors
from ._errors import BinaryNotFound
from ._version import __version__
from ._worker import UsageError


def _load(target: str) -> App:
    module_name, _, attribute = target.partition(":")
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
    if not app._registry.subscriptions:
        raise UsageError(f"{target} has no handlers or tasks; import the modules that define them")
    try:
        for task in app._registry.tasks.values():
            task.load_codec()
    except TypeError as error:
        raise UsageError(str(error)) from None
    _worker.check_green_threads(app._registry)
    return app


def _work(target: str) -> None:
    """Runs as a child of leasemq work."""
    hide_descriptors()
    features = os.environ.pop("LEASEMQ_WORK_FEATURES", "").split(",")
    faulthandler.enable()
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)  # a killed process would lose buffered output
    app = _load(target)
    # Handlers send to the broker that their jobs come from, even if a flag has overridden the App's address.
    app._reconfigure({name: value for name, value in app._given.items() if name not in os.environ})
    _worker.run(app._registry, features)


def _launch(target: str, flags: list[str]) -> None:
    """Becomes leasemq work, so that signals and the exit code need no forwarding."""
    binary = find_binary()
    app = _load(target)
    for topic in app._registry.task_settings.keys() - {task.topic for task in app._registry.tasks.values()}:
        print(f"leasemq: warning: configure_tasks names the topic {topic}, which has no tasks", file=sys.stderr)
    child = [sys.executable, *sys.orig_argv[1 : len(sys.orig_argv) - len(flags)]]  # keeps the interpreter's options
    sys.stdout.flush()
    sys.stderr.flush()
    os.execve(binary, [binary, "work", "--persistent", *flags, "--", *child], _settings.merge(app._given))


def main(arguments: list[str]) -> int:
    if "-h" in arguments or "--help" in arguments:
        print(__doc__)
        return 0
    if arguments == ["--version"]:
        print("leasemq-python", __version__)
        return 0
    try:
        if not arguments or arguments[0].startswith("-"):
            raise UsageError("the first argument must name the App, as in: python -m leasemq worker:app --workers 2")
        if os.environ.pop("LEASEMQ_WORK_PROTOCOL", None):
            _work(arguments[0])
        else:
            _launch(arguments[0], arguments[1:])
    except (UsageError, BinaryNotFound) as error:
        print(f"leasemq: {error}", file=sys.stderr)
        return 2 if isinstance(error, UsageError) else 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
