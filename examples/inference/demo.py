"""Follows the answer of a language model, kills its worker in the middle, and checks that one whole answer arrives."""

import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from worker import app, load_model

from leasemq.testing import Broker

PROMPT = "Explain in three sentences why the sky is blue."
KILL_AFTER_WORDS = 10
TIMEOUT = "15m"


def main() -> None:
    load_model()  # downloads the model, and fails at once if it cannot be loaded
    with Broker(app) as broker, ExitStack() as workers:

        def start_worker() -> subprocess.Popen[bytes]:
            command = [sys.executable, "-m", "leasemq", "worker:app"]
            worker = workers.enter_context(subprocess.Popen(command, cwd=Path(__file__).parent, env=broker.env))
            workers.callback(worker.terminate)
            return worker

        first = start_worker()
        sent = app.send("prompts", {"text": PROMPT})
        shown = ""
        for chunk in app.follow(sent, timeout=TIMEOUT):
            if chunk.restarted:
                print("[a new attempt has started, so the text above is void]")
                shown = ""
            print(chunk.text, end="", flush=True)
            shown += chunk.text
            if first.returncode is None and len(shown.split()) >= KILL_AFTER_WORDS:
                print(f"\n[kill -9 {first.pid}]")
                first.kill()
                first.wait()
                start_worker()
        result = app.wait(sent, timeout=TIMEOUT).json()

    if result != {"text": shown, "attempt": 2}:
        sys.exit(f"\nThe result is not the text that the second attempt has streamed: {result}")
    print(f"\n[the stored result is the {len(shown.split())} words that attempt 2 has streamed]")


if __name__ == "__main__":
    main()
