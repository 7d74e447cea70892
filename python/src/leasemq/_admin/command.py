"""Runs one command of the leasemq binary with the settings of a Sender."""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import math
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from .. import _settings
from .._binary import find_binary
from .._errors import Error, OutcomeUnknown, Refused, Unavailable
from .._sender.sender import Sender

_NOTE_PREFIX = "leasemq: "
_EXIT_USAGE = 2

_log = logging.getLogger("leasemq")


@dataclass(frozen=True, slots=True)
class Command:
    """A value is joined to its flag, and the arguments follow "--", so that no text can become a flag."""

    name: str
    arguments: Sequence[str] = ()
    flags: Mapping[str, str | Sequence[str]] = field(default_factory=dict)
    """A list repeats its flag."""
    input: bytes = b""
    only_reads: bool = False

    def run(self, sender: Sender) -> Any:
        """Returns the decoded output. The binary limits the time of the connection and of each answer."""
        done = subprocess.run(self._line(sender), env=_environment(sender), input=self.input, capture_output=True)
        return self._read(done.returncode, done.stdout, done.stderr)

    async def arun(self, sender: Sender) -> Any:
        pipe = subprocess.PIPE
        process = await asyncio.create_subprocess_exec(
            *self._line(sender), env=_environment(sender), stdin=pipe, stdout=pipe, stderr=pipe
        )
        try:
            stdout, stderr = await process.communicate(self.input)
        except BaseException:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.communicate()  # closes the pipes
            raise
        return self._read(await process.wait(), stdout, stderr)

    def _line(self, sender: Sender) -> list[str | bytes]:
        if sender._stand_in:
            raise Error(f"testing.inline cannot run 'leasemq {self.name}'; use leasemq.testing.Broker for this test")
        words = [*self.name.split(), "--report-failure", "--output=json"]
        words.append(f"--timeout={math.ceil(sender._timeout * 1000)}ms")
        for flag, values in self.flags.items():
            words += (f"--{flag}={value}" for value in ([values] if isinstance(values, str) else values))
        words += ("--", *self.arguments)
        if any("\0" in word for word in words):
            raise ValueError(f"'leasemq {self.name}' cannot take a text with a NUL character")
        return [find_binary(), *(word.encode(errors="surrogateescape") for word in words)]  # UTF-8 in any locale

    def _read(self, code: int, stdout: bytes, stderr: bytes) -> Any:
        notes = stderr.decode(errors="replace").rstrip("\n").split("\n")
        if code:
            raise self._error(code, notes)
        for note in notes:
            if note.startswith(_NOTE_PREFIX):  # the other lines only count what the output has
                _log.warning("%s", note.removeprefix(_NOTE_PREFIX))
        return json.loads(stdout)

    def _error(self, code: int, notes: list[str]) -> Exception:
        """Converts the last line, which cmd/leasemq/cli_failure.go writes."""
        if not notes[-1].startswith('{"failure":'):
            if code == _EXIT_USAGE and "--report-failure" in notes[0]:
                return Error("this call needs a leasemq binary of version 0.13 or later: upgrade the binary")
            return self._unanswered(f"'leasemq {self.name}' has ended with the code {code}: {' '.join(notes)}")
        failure = json.loads(notes.pop())
        message = failure["message"]
        match failure["failure"]:
            case "invalid":
                return ValueError(message)
            case "refused":
                return Refused(failure["status"], message.removeprefix(f"{failure['status']}: "))
            case "unreachable":
                return Unavailable(message)
            case "unanswered":
                return self._unanswered(message)
        return Error("; ".join(note.removeprefix(_NOTE_PREFIX) for note in notes))  # has the error of each shard

    def _unanswered(self, message: str) -> Error:
        return Unavailable(message) if self.only_reads else OutcomeUnknown(message)


def _environment(sender: Sender) -> dict[str, str]:
    """The login is passed here, because other accounts can read a command line."""
    env = _settings.merge(sender._given)
    return env | _settings.with_absolute_paths({name: env[name] for name in _settings.VARIABLES if name in env})
