"""``manage.py leasemq_worker``."""

from __future__ import annotations

import argparse
import sys
import threading
import traceback
from collections.abc import Sequence
from typing import Any

from django.core.management.base import BaseCommand, CommandError, CommandParser

from ...._app import App
from ...._errors import BinaryNotFound
from ...._worker import launch
from ... import _worker
from ..._modules import import_task_modules

_NO_CALL_COMMAND = (
    "leasemq_worker cannot be run with call_command in a test, a thread or a shell, because it replaces its process"
    " and starts the same command line again for each worker process. Run manage.py leasemq_worker as a process of its"
    " own. In a test, use leasemq.testing.inline or Django's ImmediateBackend."
)
_TEST_RUNNERS_AND_SHELLS = {"unittest.case", "_pytest.runner", "django.core.management.commands.shell"}


class Command(BaseCommand):  # type: ignore[misc]
    help = (
        "Runs the tasks of a leasemq backend in TASKS. All other flags are those of 'python -m leasemq' and 'leasemq"
        " work', such as --workers N, --concurrency N, --until-empty and --health :PORT."
    )

    def create_parser(self, prog_name: str, subcommand: str, **kwargs: Any) -> CommandParser:
        parser = super().create_parser(prog_name, subcommand, allow_abbrev=False, **kwargs)

        def keep_unknown_flags(args: Sequence[str] | None = None) -> argparse.Namespace:
            options, flags = parser.parse_known_args(args)
            return argparse.Namespace(**vars(options), flags=flags)

        parser.parse_args = keep_unknown_flags
        return parser

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("--backend", default="default", metavar="ALIAS", help="the entry in TASKS")
        parser.add_argument("--queue", action="append", default=[], help="run only this queue; can be repeated")
        parser.add_argument("--app", metavar="MODULE:APP", help="run this leasemq.App instead of a backend")

    def handle(self, *, app: str | None, backend: str, queue: list[str], flags: list[str], **_: Any) -> None:
        def load() -> tuple[App, list[str]]:
            if app is None:
                return _worker.load(backend, queue)
            if queue:
                raise launch.UsageError("an App has no queues; use --topic with --app")
            import_task_modules()
            return launch.import_app(app), []

        replaceable = self._called_from_command_line or _is_launcher()
        try:
            launch.run(load, app or backend, flags, refusal="" if replaceable else _NO_CALL_COMMAND)
        except (launch.UsageError, BinaryNotFound) as error:
            raise CommandError(error, returncode=2 if isinstance(error, launch.UsageError) else 1) from None


def _is_launcher() -> bool:
    """Reports whether the caller of call_command can be a script or a command whose purpose is to start the worker."""
    if threading.current_thread() is not threading.main_thread():
        return False
    if sys.argv[0] in ("", "-"):  # the program comes from standard input, so a worker process cannot read it again
        return False
    callers = {frame.f_globals.get("__name__") for frame, _ in traceback.walk_stack(sys._getframe())}
    return callers.isdisjoint(_TEST_RUNNERS_AND_SHELLS)
