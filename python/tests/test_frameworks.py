"""The package under uWSGI, and the manual's recipe for Django with PostgreSQL."""

import os
import shutil
import socket
import subprocess
import sys
import tempfile
import textwrap
import urllib.request
from pathlib import Path

import pytest
from conftest import PATIENCE, code_blocks, long, stored

pytestmark = long

WSGI_APPLICATION = f"""
import asyncio, os, sys, threading, leasemq

sys.setswitchinterval(1e-6)  # a thread that is left at the fork asks for the GIL at once
sender = leasemq.Sender(timeout={PATIENCE})
asyncio.run(sender.asend("t", "loaded"))
sender.send("t", "loaded")
threads_at_fork = threading.active_count()

def application(environ, start_response):
    sender.send("t", "request")
    start_response("200 OK", [])
    return [b"%d %d" % (os.getpid(), threads_at_fork)]
"""


@pytest.mark.parametrize("flags", [[], ["--master"], ["--master", "--threads", "2"]], ids=" ".join)
def test_uwsgi_sends_after_it_has_sent_while_loading(broker, tmp_path, flags):
    (tmp_path / "web.py").write_text(WSGI_APPLICATION)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [Path(sys.executable).with_name("uwsgi"), "--http-socket", f"fd://{listener.fileno()}"]
        command += ["--virtualenv", sys.prefix, "--module", "web", "--need-app", "--processes", "2", *flags]
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/"
        server = subprocess.Popen(
            command, cwd=tmp_path, env=broker.env, pass_fds=[listener.fileno()], start_new_session=True
        )
    try:
        opener, answers = urllib.request.build_opener(urllib.request.ProxyHandler({})), []
        while len(set(answers)) < 2 and len(answers) < 2000:  # until both processes have answered
            with opener.open(url, timeout=PATIENCE) as response:
                answers.append(response.read())
    finally:
        os.killpg(server.pid, 9)
        server.wait()
    assert sorted(message["body"] for message in stored(broker, "t")) == ["loaded"] * 2 + ["request"] * len(answers)
    assert {answer.split()[1] for answer in answers} == {b"1"}


class Postgres:
    """A server that listens only on a Unix socket in its directory."""

    def __init__(self, directory):
        self.directory = directory
        self.programs = Path(shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"))).parent
        self.user = "nobody" if os.geteuid() == 0 else None  # PostgreSQL refuses to run as root
        if self.user:
            shutil.chown(directory, self.user)
        self.run("initdb", "--username", "test", "--auth", "trust", "--no-sync", "--no-locale", "--encoding", "UTF8")

    def run(self, program, *arguments):
        command = [self.programs / program, "--pgdata", "data", *arguments]
        subprocess.run(command, cwd=self.directory, user=self.user, check=True, timeout=PATIENCE)

    def control(self, action):
        self.run("pg_ctl", action, "--mode", "fast", "--log", "log", "--options", f"-h '' -k {self.directory} -F")


@pytest.fixture(scope="module")
def postgres():
    with tempfile.TemporaryDirectory() as directory:  # another user cannot enter pytest's directories
        server = Postgres(directory)
        server.control("start")
        yield server
        server.control("stop")


@pytest.mark.parametrize(
    ("settings", "failures"),
    [({}, 0), ({"CONN_MAX_AGE": None}, 1), ({"CONN_MAX_AGE": None, "CONN_HEALTH_CHECKS": True}, 0)],
    ids=["default", "persistent", "checked"],
)
@pytest.mark.parametrize(
    ("kind", "query"), [("def", "query()"), ("async def", "await sync_to_async(query)()")], ids=["def", "async def"]
)
def test_django_recovers_from_a_restart_of_its_database(project, sender, postgres, settings, failures, kind, query):
    database = {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": postgres.directory,
        "USER": "test",
        "NAME": "postgres",
    }
    (project.directory / "mysite").mkdir()
    (project.directory / "mysite/settings.py").write_text(f"DATABASES = {{'default': {database | settings}}}")
    (recipe,) = (block for block in code_blocks("docs/python.md", "python") if "django" in block)
    handler = f"""
        def query():
            with django.db.connection.cursor() as cursor:
                cursor.execute("select 42")
                return cursor.fetchone()[0]

        @app.handler("t", group="g")
        {kind} handle(job):
            note(job.text(), {query}, job.failures)
    """
    project.group()
    project.write(recipe + textwrap.dedent(handler))
    project.start()
    sender.send("t", "before")
    project.notes(1)
    postgres.control("restart")
    sender.send("t", "after")
    assert project.notes(2) == ["before 42 0", f"after 42 {failures}"]
