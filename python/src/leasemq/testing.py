"""Tests of an application: inline runs jobs in the test's own process, and Broker starts a real broker.

with leasemq.testing.inline(app) as queue:
    greet.send("Ada")
    queue.drain()
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from . import _binary, _settings
from ._app import App
from ._errors import Error
from ._inline.queue import InlineQueue, inline
from ._sender.sender import Sender

__all__ = ["Broker", "InlineQueue", "inline"]


class Broker:
    """A broker process with a temporary data directory, on a free port of the loopback interface.

    Use it as a context manager. While it runs, the given apps or senders send to it, whatever their own settings are.
    ``flags`` are added to ``leasemq broker``. ``timeout`` limits the start and each command, in seconds.
    """

    addr: str
    """HOST:PORT of the running broker."""

    def __init__(self, *senders: Sender, flags: Sequence[str] = (), timeout: float = 60) -> None:
        self._binary = _binary.find_binary()
        self._senders = {sender: sender._given for sender in senders}
        self._claims = ExitStack()
        self._flags = flags
        self._timeout = timeout
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Broker:
        self._directory = tempfile.TemporaryDirectory(prefix="leasemq-")
        self.addr = "127.0.0.1:0"
        try:
            self.restart()
        except BaseException:
            self.__exit__()
            raise
        for sender in self._senders:
            sender._reconfigure({_settings.ADDR: self.addr, _settings.TLS: "false"})
            if isinstance(sender, App):
                self._claims.enter_context(sender._claim_task_sets())
        return self

    def __exit__(self, *_: object) -> None:
        self._claims.close()
        for sender, given in self._senders.items():
            sender._reconfigure(given)
        self.kill()
        self._directory.cleanup()

    @property
    def env(self) -> dict[str, str]:
        """The environment for a process that uses this broker. It has no settings of other brokers."""
        env = {name: value for name, value in os.environ.items() if not name.startswith("LEASEMQ_")}
        return env | {_settings.ADDR: self.addr, _binary.VARIABLE: self._binary}

    @property
    def log(self) -> str:
        """What the broker has logged since its last start."""
        return Path(self._directory.name, "broker.log").read_text(errors="replace")

    def run(self, *arguments: str, input: str = "") -> str:
        """Runs a leasemq command against this broker, and returns its output. Raises Error if the command fails."""
        return self._run([self._binary, *arguments], input)

    def work(self, target: str, *flags: str) -> str:
        """Runs the App "module:app" in a worker process until no job is left, and returns its standard output.

        That process imports the application again. It sees neither the test's mocks nor its test database, and so uses
        the database of the application's ordinary settings. Use inline for such tests.

        A job that keeps failing is retried until the timeout, unless its group has a low --max-failures.
        """
        local = ["--addr", self.addr, "--tls=false", "--until-empty"]
        return self._run([sys.executable, "-m", "leasemq", target, *local, *flags], "")

    def kill(self) -> None:
        """Kills the broker with SIGKILL, and keeps its data."""
        if self._process:
            self._process.kill()
            self._process.wait()

    def restart(self) -> None:
        """Kills the broker, and starts it again with the same data and address."""
        self.kill()
        directory = Path(self._directory.name)
        command = [self._binary, "broker", "--config", os.devnull, "--data", str(directory / "data")]
        command += ["--listen", self.addr, "--io", "staged", "--segment-size", "32MiB", *self._flags]
        env = {name: value for name, value in self.env.items() if not name.startswith("LEASEMQ_")}
        with open(directory / "broker.log", "wb") as log:
            self._process = subprocess.Popen(command, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        deadline = time.monotonic() + self._timeout
        while not (listening := re.search(r'listening on (127\.0\.0\.1:\d+)["\s]', self.log)):
            if self._process.poll() is not None or time.monotonic() > deadline:
                raise Error(f"the broker did not start:\n{self.log}")
            time.sleep(0.01)
        self.addr = listening[1]

    def _run(self, command: list[str], input: str) -> str:
        env = self.env | {"PYTHONPATH": os.pathsep.join(sys.path)}  # the test runner may have extended the path
        try:
            done = subprocess.run(command, env=env, input=input.encode(), capture_output=True, timeout=self._timeout)
        except subprocess.TimeoutExpired as expired:
            stderr = (expired.stderr or b"").decode(errors="replace")
            raise Error(f"{' '.join(command)} did not finish within {self._timeout} s:\n{stderr}") from None
        stderr = done.stderr.decode(errors="replace")
        if done.returncode:
            raise Error(f"{' '.join(command)} exited with {done.returncode}:\n{stderr}")
        sys.stderr.write(stderr)
        return done.stdout.decode(errors="replace")
