"""The package under uWSGI."""

import os
import socket
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest
from conftest import PATIENCE, long, stored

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
