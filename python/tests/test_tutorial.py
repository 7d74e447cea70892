"""Follows docs/tutorial.md in one shell, and compares what each command prints with the page."""

import contextlib
import json
import os
import re
import select
import shlex
import shutil
import signal
import subprocess
import sys
import urllib.parse
import urllib.request
from pathlib import Path

import pytest
from conftest import PATIENCE, ROOT, code_blocks, long, wait_for

from leasemq._binary import find_binary

PAGE = "docs/tutorial.md"
STEP = re.compile(
    r"Save this as `(?P<file>[\w.]+)`.*?^```python\n(?P<source>.*?)^```"
    r"|^```(?P<language>sh|console)\n(?P<commands>.*?)^```"
    r"|open \*\*(?P<menu>[\w ]+)\*\*.*?Click \*\*(?P<button>\w+)\*\*",
    re.DOTALL | re.MULTILINE,
)
JOB_ID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{16,}")

# The page kills the worker after two seconds. Here the handler stops at the word after which the page shows the cut,
# and the shell's sleep ends when that word has reached curl. All other words come faster than on the page.
PAGE_PAUSE = "time.sleep(0.3)"
TEST_PAUSE = 'time.sleep(3600 if (hero, leasemq.current_job().attempt, word) == ("cat", 1, "found") else 0.02)'
SLEEP = 'sleep() { until grep -q "cat found" "$output"; do command sleep 0.02; done; }'


def comparable(output):
    """Returns the words of each line, without what differs from run to run."""
    output = re.sub(r"; \d+ were .*", "", output)  # jobs that finished during their cancellation
    output = re.sub(r"(?<!\S)[\d.]+(?!\S)", "N", JOB_ID.sub("ID", output))
    return [line.split() for line in output.splitlines()]


class Reader:
    """Does what the page says, with free ports instead of the page's."""

    def __init__(self, shell, directory):
        self.shell, self.directory = shell, directory
        self.project = directory / "stories"
        self.replacements = {}  # from the page's addresses and job ids to those of this run
        self.commands = 0

    def type(self, command, patience=PATIENCE):
        """Runs a command in the shell, and returns what it has printed."""
        for shown, actual in self.replacements.items():
            command = command.replace(shown, actual)
        self.commands += 1
        output = self.directory / f"{self.commands}.out"
        self.shell.stdin.write(f'output={shlex.quote(str(output))}; {{ {command}\n}} &>"$output" </dev/null; echo $?\n')
        self.shell.stdin.flush()
        assert select.select([self.shell.stdout], [], [], patience)[0], f"{command} hangs:\n{output.read_text()}"
        assert self.shell.stdout.readline() == "0\n", f"{command} has failed:\n{output.read_text()}"
        return output.read_text()

    def logged_address(self, log, prefix):
        path = self.project / log
        pattern = re.escape(prefix) + r"(127\.0\.0\.1:\d+)\D"
        return wait_for(lambda: path.exists() and re.search(pattern, path.read_text()), f"{prefix} in {log}")[1]

    def run(self, command):
        if command.startswith("leasemq broker"):
            self.type("LEASEMQ_LISTEN=127.0.0.1:0 " + command.replace(":7652", ":0"))
            self.type(f"export LEASEMQ_ADDR={self.logged_address('broker.log', 'listening on ')}")
            self.console = f"http://{self.logged_address('broker.log', 'console at http://')}"
        elif command.startswith("python -m leasemq"):
            self.type(f"{command}; disown")  # otherwise the shell reports the kill in the middle of a story
            wait_for(lambda: "tasks" in self.type("leasemq group list"), "the worker's group")
        elif command.startswith("uvicorn"):
            self.type(command.replace("--port 8000", "--port 0"))
            self.replacements["127.0.0.1:8000"] = self.logged_address("web.log", "running on http://")
        else:
            self.type(command)

    def compare(self, transcript):
        for part in re.split(r"(?m)^\$ ", transcript)[1:]:
            command, _, shown = part.partition("\n")
            printed = self.type(command)
            assert comparable(printed) == comparable(shown), command
            self.replacements.update(zip(JOB_ID.findall(shown), JOB_ID.findall(printed), strict=True))

    def click(self, menu, button):
        """Makes the requests of a page of the console, and of the button in its only row."""
        browser = urllib.request.build_opener(urllib.request.ProxyHandler({}))

        def request(path, form=None):
            body = form and urllib.parse.urlencode(form).encode()
            message = urllib.request.Request(f"{self.console}/{path}", body, {"X-Leasemq-Console": "1"})
            with browser.open(message, timeout=PATIENCE) as response:
                return response.read().decode()

        page = re.search(rf'(\w+): {{ name: "{menu}"', request("console.js"))[1]
        action = re.search(rf'verb: "{button}", path: "([\w-]+)"', request(f"{page}.js"))[1]
        shown = json.loads(request(f"api/{page}"))
        (row,) = shown["list"]["rows"]
        assert json.loads(request(f"api/{action}", {"group": shown["group"], "kind": row["kind"]}))["done"] == "1"

    def follow_after_installation(self):
        self.type(SLEEP)
        for step in list(STEP.finditer((ROOT / PAGE).read_text()))[1:]:
            if step["file"]:
                (self.project / step["file"]).write_text(step["source"].replace(PAGE_PAUSE, TEST_PAUSE))
            elif step["menu"]:
                self.click(step["menu"], step["button"])
            elif step["language"] == "console":
                self.compare(step["commands"])
            else:
                for command in step["commands"].splitlines():
                    self.run(command)
        assert (self.project / "worker.log").read_text().count("a process is ready") == 2, "no worker was replaced"
        self.type("wait")  # the last step has stopped every program


@pytest.fixture
def reader(tmp_path):
    env = {name: value for name, value in os.environ.items() if not name.startswith("LEASEMQ_")}
    env["no_proxy"] = f"127.0.0.1,{env.get('no_proxy', '')}"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(["bash"], cwd=tmp_path, env=env, start_new_session=True, **pipes) as shell:
        yield Reader(shell, tmp_path)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(shell.pid, signal.SIGKILL)
    for log in tmp_path.glob("stories/*.log"):
        print(f"== {log.name}\n{log.read_text()}")


def test_the_tutorial(reader):
    """Uses this environment instead of the page's first block, which takes longer than all other steps."""
    requirements = (ROOT / "python/requirements-dev.txt").read_text()
    installed = re.search(r"pip install '\./python\[tasks\]' (.*)", code_blocks(PAGE, "sh")[0])[1].split()
    assert set(installed) <= set(re.findall(r"(?m)^([\w-]+)==", requirements))
    programs = os.pathsep.join(str(Path(program).parent) for program in (sys.executable, find_binary()))
    reader.type(f"mkdir stories && cd stories && PATH={shlex.quote(programs)}:$PATH")
    reader.follow_after_installation()


@long
def test_the_tutorial_with_its_installation(reader):
    shutil.copytree(ROOT, reader.directory / "clone", ignore=shutil.ignore_patterns(".*", "node_modules"))
    reader.type("cd clone")
    for command in code_blocks(PAGE, "sh")[0].splitlines():
        reader.type(command, patience=10 * PATIENCE)
    programs = reader.type("command -v leasemq python uvicorn").splitlines()
    assert {Path(program).parent.resolve() for program in programs} == {(reader.project / ".venv/bin").resolve()}
    reader.follow_after_installation()
