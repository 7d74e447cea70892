"""The processes of the application: PostgreSQL, three nodes, the web server, and two each of the relays and workers."""

import http.client
import json
import os
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

PATIENCE_S = 180
"""The limit on every wait. It detects a hang, and says nothing about speed."""

INITDB = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
NODES = ["node-a", "node-b", "node-c"]
RELAYS = ["relay-1", "relay-2"]
PYTHON_WORKERS = ["python-1", "python-2"]
GO_WORKERS = ["go-1", "go-2"]
EVENT_WORKER = "events"
EVENT_LEDGER = "events.done"
EVENT_HANDLER = f"""body=$(cat)
case "$LEASEMQ_JOB_ATTEMPT $body" in *'"reject"'*) exit 65 ;; '1 '*'"fail"'*) exit 1 ;; esac
echo "$LEASEMQ_JOB_KEY $body" >> {EVENT_LEDGER}"""


class Failure(Exception):
    """The application has broken a promise."""


def request(addr: str, path: str, body: object = None, timeout_s: float = 10) -> tuple[int, str]:
    """Sends a GET, or a POST with a JSON body. The status is 0 if there is no answer."""
    connection = http.client.HTTPConnection(addr, timeout=timeout_s)
    try:
        connection.request(*(("GET", path) if body is None else ("POST", path, json.dumps(body))))
        response = connection.getresponse()
        return response.status, response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        return 0, repr(error)
    finally:
        connection.close()


class Deployment:
    """Starts and stops the processes by name. Each has a log in the directory, and none outlives the stack."""

    def __init__(self, directory: Path, programs: Path, stack: ExitStack) -> None:
        self.directory, self.programs, self._stack = directory, programs, stack
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        self.outdated: set[str] = set()  # these processes start with the old version
        self.http = {name: self._reserve_address() for name in [*NODES, *RELAYS, "web"]}
        self.api, self._listen, self._peer = ({node: self._reserve_address() for node in NODES} for _ in range(3))
        self.database_url = f"postgres:///postgres?host={directory}/postgres&user=shop"
        self._env = {name: value for name, value in os.environ.items() if not name.startswith(("LEASEMQ_", "PG"))} | {
            "LEASEMQ_ADDR": ",".join(self._listen.values()),
            "PGHOST": str(directory / "postgres"),
            "PGUSER": "shop",
            "PGDATABASE": "postgres",
            "DJANGO_SETTINGS_MODULE": "shop.settings",
        }

    def _programs_of(self, name: str) -> Path:
        return self.programs / "old" if name in self.outdated else self.programs

    def _env_of(self, name: str) -> dict[str, str]:
        programs = self._programs_of(name)
        return self._env | {
            "WORKER": name,
            "LEASEMQ_BINARY": str(programs / "leasemq"),
            "PYTHONPATH": f"{Path(__file__).resolve().parent}:{programs / 'python'}",
        }

    def _reserve_address(self) -> str:
        """Binds a port without listening, so that no other program gets it while its server is down."""
        holder = self._stack.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{holder.getsockname()[1]}"

    def start_all(self) -> None:
        names = [*NODES, *RELAYS, *PYTHON_WORKERS, *GO_WORKERS, EVENT_WORKER, "web"]
        self.outdated.update(names)
        self._start_database()
        self._stack.callback(self._kill_all)
        self.run(sys.executable, "-m", "django", "migrate", "--run-syncdb", env=self._env_of("web"))
        for name, text in [("secret", secrets.token_hex(32)), ("database-url", self.database_url)]:
            (self.directory / name).touch(0o600)
            (self.directory / name).write_text(text)
        for name in names:
            self.start(name)
        self.await_nodes()
        self.await_web()

    def _start_database(self) -> None:
        home, user = self.directory / "postgres", "nobody" if os.geteuid() == 0 else None  # PostgreSQL refuses root
        home.mkdir(0o700)
        if user:
            self.directory.chmod(0o711)
            shutil.chown(home, user)

        def control(*arguments: str) -> None:
            command = [str(Path(str(INITDB)).with_name("pg_ctl")), "--silent", "--pgdata=data", *arguments]
            subprocess.run(command, cwd=home, env=self._env, user=user, check=True, timeout=PATIENCE_S)

        control("init", "--options=--username shop --auth trust --no-sync --no-locale --encoding UTF8")
        control("start", "--log=log", f"--options=-h '' -k {home} -F -N 200")
        self._stack.callback(control, "stop", "--mode=immediate")

    def _command(self, name: str) -> list[str | Path]:
        programs = self._programs_of(name)
        if name in NODES:
            return [
                programs / "leasemq",
                "broker",
                f"--node={name}",
                f"--data={name}",
                "--cluster=" + ",".join(f"{node}={addr}" for node, addr in self._peer.items()),
                "--cluster-secret-file=secret",
                f"--listen={self._listen[name]}",
                f"--http={self.http[name]}",
                f"--api={self.api[name]}",
                "--segment-size=1MiB",  # small sizes let this load produce many segments and snapshots
                "--snapshot-every=256KiB",
            ]
        if name in RELAYS:
            flags = ["--database-url-file=database-url", f"--health={self.http[name]}"]
            return [programs / "leasemq", "outbox", "relay", *flags]
        if name in PYTHON_WORKERS:
            return [sys.executable, "-m", "django", "leasemq_worker", "--app=shop.tasks:app"]
        if name == EVENT_WORKER:
            flags = ["--topic=events", "--group=events", "--workers=4"]
            return [programs / "leasemq", "work", *flags, "--", "sh", "-c", EVENT_HANDLER]
        if name in GO_WORKERS:
            return [programs / "payments"]
        return [sys.executable, "-m", "django", "runserver", "--noreload", self.http[name]]

    def start(self, name: str) -> None:
        with open(self.directory / f"{name}.log", "ab") as log:
            self.running[name] = subprocess.Popen(
                self._command(name),
                cwd=self.directory,
                env=self._env_of(name),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def kill(self, name: str) -> None:
        process = self.running.pop(name)
        process.kill()
        process.wait()

    def _kill_all(self) -> None:
        for name in reversed(list(self.running)):
            self.kill(name)

    def shut_down(self, name: str) -> None:
        self.running[name].send_signal(signal.SIGTERM)
        if code := self.running[name].wait(PATIENCE_S):
            raise Failure(f"{name} has exited with {code} after SIGTERM")
        del self.running[name]

    def run(self, *command: str | Path, env: dict[str, str] | None = None) -> str:
        done = subprocess.run(
            command, cwd=self.directory, env=env or self._env, capture_output=True, text=True, timeout=PATIENCE_S
        )
        if done.returncode:
            raise Failure(f"{' '.join(map(str, command))} has exited with {done.returncode}: {done.stderr}")
        return done.stdout

    def ask(self, *command: str) -> Any:
        """Returns the JSON output of a command of leasemq."""
        return json.loads(self.run(self.programs / "leasemq", *command, "--output=json", f"--timeout={PATIENCE_S}s"))

    def wait_until(self, what: str, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + PATIENCE_S
        while True:
            for name, process in self.running.items():
                if process.poll() is not None:
                    raise Failure(f"{name} has exited by itself with {process.returncode}")
            if condition():
                return
            if time.monotonic() > deadline:
                raise Failure(f"it has taken more than {PATIENCE_S} s until {what}")
            time.sleep(0.5)

    def await_nodes(self) -> None:
        self.wait_until("all nodes are ready", lambda: all(request(self.http[n], "/readyz")[0] == 200 for n in NODES))

    def await_web(self) -> None:
        self.wait_until("the web server answers", lambda: request(self.http["web"], "/")[0] != 0)

    def find_leader(self) -> str:
        return self.find_by_metric(NODES, "leasemq_cluster_is_leader")

    def find_by_metric(self, names: list[str], metric: str) -> str:
        """Waits until the metric is 1 in one of these processes, and returns its name."""
        found: list[str] = []

        def search() -> bool:
            found[:] = [name for name in names if f"\n{metric} 1\n" in request(self.http[name], "/metrics")[1]]
            return len(found) == 1

        self.wait_until(f"one process reports {metric}", search)
        return found[0]
