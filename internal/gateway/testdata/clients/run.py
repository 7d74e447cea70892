"""Runs the checks of the official RocketMQ clients against a broker and one gateway for each client. See .ci/gateway.

Usage: run.py DIR [LANGUAGE...], where DIR has the programs and the installed clients.

A program of checks gets the gateway's address, and exits with 0 if all checks pass. When it prints the line "restart",
its gateway is killed and started again, and the program gets a line on its standard input. Its
environment has FAULTY_ENDPOINT, the address of a FaultyProxy, and LONG=1 if it is to run the slow checks too. CLIENT is
the name of its client, and GATEWAY_LOG the path of its gateway's log.
"""

import contextlib
import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from faults import FaultyProxy

HERE = Path(__file__).resolve().parent
INSTALLED = Path(sys.argv[1]).resolve()
PASSWORD = "only for this test"
PATIENCE_S = 600
DELAY_LEVELS = "1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h 6s"  # RocketMQ's, and a level 19
LONG = os.environ.get("LEASEMQ_LONG_TESTS", "")

GRPC_CLIENTS = {"java", "spring", "python", "node"}

# The groups of each gRPC client. All other groups are created by the gateway.
GROUPS = {
    "fifo": ["--ordered"],
    "push": ["--back-off", "fixed", "--back-off-min", "1s"],
    "fifopush": ["--ordered", "--max-failures", "3", "--back-off", "none"],
    # All attempts together take longer than the longest lease.
    "fiforetry": [
        *("--ordered", "--max-failures", "5", "--back-off", "fixed", "--back-off-min", "2s"),
        *("--invisible", "6s", "--max-invisible", "6s"),
    ],
    "broken": ["--ordered"],
    "stalled": ["--ordered"],
    "restart": [],
    "dead": [],
}


class Server:
    """A process that logs the address on which it listens."""

    def __init__(self, log: Path, listening: str, *command: str | Path) -> None:
        self.log, self.listening, self.command, self.address = log, listening, command, "127.0.0.1:0"
        self.start()

    def start(self) -> None:
        with self.log.open("ab") as log:
            begin = log.tell()
            self.process = subprocess.Popen([*self.command, "--listen", self.address], stderr=log)
        while self.process.poll() is None:
            if found := re.search(self.listening + r"([\d.]+:\d+)\D", self.log.read_bytes()[begin:].decode()):
                self.address = found[1]
                return
            time.sleep(0.05)
        raise RuntimeError(f"{self.command[0]} did not start:\n{self.log.read_text()}")

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


def leasemq(*args: str | Path) -> None:
    subprocess.run([INSTALLED / "leasemq", *args], check=True, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)


def create_groups_and_topics(language: str) -> None:
    for name, flags in GROUPS.items():
        # With this timeout, only the gateway can end a session in time.
        leasemq("group", "create", f"{language}-{name}", "--max-renewals", "-1", "--session-timeout", "5m", *flags)
    leasemq("topic", "create", f"{language}-priority", "--priorities", "--queues", "1")


def check_language(language: str, work: Path) -> bool:
    if language in GRPC_CLIENTS:
        create_groups_and_topics(language)
    # Java uses TLS with the gateway's temporary certificate, Python verifies a real one, and Node.js uses plaintext.
    flags: list[str | Path] = ["--transaction-check", "5s"]
    if language not in GRPC_CLIENTS:
        flags += ["--widen-filters", "--total-order", f"{language}-total", "--delay-levels", DELAY_LEVELS]
    if language != "stream":
        flags += ["--keys", work / "keys"]
    if language == "python":
        flags += ["--tls-cert", work / "broker.crt", "--tls-key", work / "broker.key", "--allow-plaintext"]
    if language == "classic49":
        flags += ["--tls-cert", work / "broker.crt", "--tls-key", work / "broker.key"]
    java = ["java", "-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", f"-Duser.home={work}/{language}"]
    java += ["--add-opens=java.base/java.nio=ALL-UNNAMED", "-cp", f"{INSTALLED}/{language}/*"]  # 4.7.1 needs the access
    command = {
        "java": [*java, HERE / "Checks.java"],
        "spring": [*java, HERE / "checks/SpringChecks.java"],
        "python": [sys.executable, HERE / "checks.py"],
        "node": ["node", HERE / "checks.js"],
        "classic47": [*java, HERE / "classic/Checks.java"],
        "classic49": [*java, "-Dtls.enable=true", HERE / "classic/Checks.java"],
        "classic55": [*java, "-Drocketmq.serialize.type=ROCKETMQ", HERE / "classic/Checks.java"],  # binary headers
        "starter": [*java, HERE / "classic/checks/StarterChecks.java"],
        "stream": [*java, HERE / "classic/checks/StreamChecks.java"],
        "go": [INSTALLED / "go/checks", "-test.parallel=16"],
    }[language]
    env = os.environ | {
        "HOME": str(work),  # for the clients' logs
        "PYTHONPATH": str(INSTALLED / "python"),
        "NODE_PATH": str(INSTALLED / "node/node_modules"),
        "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH": str(work / "ca.crt"),
        "PATH": f"{INSTALLED}{os.pathsep}{os.environ['PATH']}",
        "LONG": LONG,
        "no_proxy": "127.0.0.1",
    }
    with contextlib.ExitStack() as stack:
        gateway = Server(work / f"gateway-{language}.log", "listen=", INSTALLED / "leasemq-gateway", *flags)
        stack.callback(gateway.kill)
        proxy = stack.enter_context(FaultyProxy(gateway.address))
        stack.callback(proxy.shutdown)
        env.update(FAULTY_ENDPOINT=proxy.address, CLIENT=language, GATEWAY_LOG=str(gateway.log))
        checks = subprocess.Popen(
            [*command, gateway.address], env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        stack.callback(checks.kill)
        watchdog = threading.Timer(PATIENCE_S, checks.kill)
        watchdog.start()
        stack.callback(watchdog.cancel)
        assert checks.stdin and checks.stdout
        for line in checks.stdout:
            if line == "restart\n":
                gateway.kill()
                gateway.start()
                print("restarted", file=checks.stdin, flush=True)
            else:
                print(f"{language}: {line}", end="", flush=True)
        codes = [checks.wait()]
        gateway.process.terminate()
        codes.append(gateway.process.wait())
    if any(codes):
        print(f"FAIL {language}: the checks and the gateway exited with {codes}\n{gateway.log.read_text()}")
    return not any(codes)


def main() -> int:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    for name in [name for name in os.environ if name.startswith("LEASEMQ_")]:
        del os.environ[name]
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        for name, text in {"password": PASSWORD, "keys": f"\N{BYTE ORDER MARK}KEY SECRET test {PASSWORD}"}.items():
            (work / name).touch(0o600)
            (work / name).write_text(text + "\n", encoding="utf-8")
        leasemq("cert", "dev", work)
        storage = ["--data", work / "data", "--segment-size", "16MiB", "--io", "staged", "--watermark", "0"]
        storage += ["--fsync", "never"]  # thousands of calls run one after the other, and the broker is never killed
        broker = Server(work / "broker.log", "listening on ", INSTALLED / "leasemq", "broker", *storage)
        try:
            os.environ["LEASEMQ_ADDR"] = broker.address
            leasemq("user", "add", "test", "--password-file", work / "password")
            os.environ.update(LEASEMQ_USER="test", LEASEMQ_PASSWORD=PASSWORD)
            with ThreadPoolExecutor() as pool:
                passed = list(pool.map(lambda language: check_language(language, work), sys.argv[2:]))
        finally:
            broker.kill()
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
