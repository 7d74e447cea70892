"""Kills a worker in the middle of a job, and shows that the next worker resumes from the checkpoint."""

import subprocess
import sys
from pathlib import Path

import leasemq
from leasemq.testing import Broker


def main() -> None:
    sender = leasemq.Sender()
    with Broker(sender) as broker:
        sender.send("prompts", {"prompt": "leases keep long jobs safe", "words": 15})

        command = [sys.executable, "-m", "leasemq", "worker:app"]
        directory = Path(__file__).parent
        with subprocess.Popen(command, cwd=directory, env=broker.env, stdout=subprocess.PIPE, text=True) as first:
            assert first.stdout
            for line in first.stdout:
                print("first worker: ", line, end="")
                if line == "saved word 4\n":
                    print("kill -9", first.pid)
                    first.kill()

        for line in broker.work("worker:app").splitlines():
            print("second worker:", line)
        print("answer:", broker.run("pop", "--topic", "answers", "--group", "demo", "--until-empty"), end="")


if __name__ == "__main__":
    main()
