"""The test that .ci/nginx runs, in an empty directory. Its argument is the page with the configuration of nginx."""

import contextlib
import json
import os
import re
import secrets
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import requests

KILLS = 10
JOBS_PER_KILL = 2
PATIENCE_S = 120
NODES = "abc"
LOGIN = ("tester", secrets.token_hex())
CA = str(Path("cert/ca.crt").resolve())

# A job emits numbered lines until the file with its name exists, and returns their number. It thus outlasts a kill.
WORKER = """
import os, time, leasemq
app = leasemq.App()
@app.handler("jobs", group="g", result=True)
def handle(job):
    n = 0
    while not os.path.exists(job.body):
        job.emit(f"{n} Å全\\n")
        n += 1
        time.sleep(0.05)
    return str(n)
"""


def reserve_port() -> socket.socket:
    """Binds a port without listening, so that no other program gets it while its server is down."""
    holder = socket.socket()
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    return holder


RESERVED = [reserve_port() for _ in range(10)]
PROXY_PORT, *PORTS = (holder.getsockname()[1] for holder in RESERVED)
CLIENT, API, PEER = ({n: f"127.0.0.1:{p}" for n, p in zip(NODES, PORTS[i::3], strict=True)} for i in range(3))
URL = f"https://127.0.0.1:{PROXY_PORT}"
children: list[subprocess.Popen[bytes]] = []


def start(log: str, *command: str) -> subprocess.Popen[bytes]:
    with Path(log + ".log").open("ab") as errors:
        children.append(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=errors))
    return children[-1]


def leasemq(*args: str) -> str:
    return subprocess.check_output(["leasemq", *args], text=True, timeout=PATIENCE_S)


def until(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline:
        with contextlib.suppress(requests.RequestException, subprocess.CalledProcessError):
            if holds():
                return
        time.sleep(0.2)
    raise TimeoutError(f"waiting until {what}")


def start_node(name: str) -> subprocess.Popen[bytes]:
    members = ",".join(f"{n}={addr}" for n, addr in PEER.items())
    flags = f"""--config /dev/null --data {name} --node {name} --cluster {members} --cluster-secret-file secret
        --listen {CLIENT[name]} --api {API[name]} --api-tls --tls-cert cert/broker.crt --tls-key cert/broker.key
        --trusted-proxy 127.0.0.1"""
    return start(name, "leasemq", "broker", *flags.split())


def await_nodes() -> None:
    until("all nodes are ready", lambda: all(requests.get(f"https://{a}/readyz", verify=CA).ok for a in API.values()))


def start_nginx(manual: str) -> None:
    """Starts nginx with the manual's configuration, in which only addresses, names and files are replaced."""
    config = manual.split("```nginx\n")[1].split("```")[0]
    ours = {f"10.0.0.{i + 1}:7653": API[name] for i, name in enumerate(NODES)}
    ours |= {"443": f"127.0.0.1:{PROXY_PORT}", "/etc/nginx/mq": "cert/broker", "/etc/leasemq": "cert"}
    ours |= {"mq.example.com": "localhost"}
    config = re.sub("|".join(map(re.escape, ours)), lambda found: ours[found[0]], config)
    paths = "".join(f"{x}_temp_path {x};" for x in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    Path("nginx.conf").write_text(f"daemon off; pid nginx.pid; events {{}} http {{ access_log off; {paths} {config} }}")
    start("nginx", "nginx", "-p", str(Path.cwd()), "-c", "nginx.conf", "-e", "stderr")
    until("nginx answers", lambda: requests.get(URL + "/readyz", verify=CA).ok)


def send(topic: str, key: str) -> str:
    """Sends a job, and repeats the request as the manual says. Returns the job's URL."""
    for _ in range(PATIENCE_S * 5):
        with contextlib.suppress(requests.ConnectionError):
            url, headers = f"{URL}/v1/topics/{topic}/messages", {"Idempotency-Key": key}
            response = requests.post(url, key, headers=headers, auth=LOGIN, verify=CA, timeout=PATIENCE_S)
            if response.status_code not in (429, 502, 503, 504):
                response.raise_for_status()
                return URL + response.headers["Location"]
        time.sleep(0.2)
    raise TimeoutError(f"sending {key}")


class Follower:
    """Follows a job's output with both clients."""

    def __init__(self, job: str, pool: ThreadPoolExecutor) -> None:
        self.url, self.text, self.last_id = job + "/output", "", ""
        self.node = start("node", "node", "follow.mjs", self.url, ":".join(LOGIN))
        self.end = pool.submit(self.follow)

    def follow(self) -> dict[str, str]:
        for _ in range(PATIENCE_S * 5):
            with contextlib.suppress(requests.ConnectionError, requests.exceptions.ChunkedEncodingError):
                if end := self.read_stream():
                    return end
            time.sleep(0.2)
        raise TimeoutError(f"following {self.url}")

    def read_stream(self) -> dict[str, str] | None:
        headers, event = {"Last-Event-ID": self.last_id}, {}
        with requests.get(self.url, headers=headers, auth=LOGIN, verify=CA, stream=True, timeout=PATIENCE_S) as stream:
            if stream.status_code in (429, 503):
                return None
            stream.raise_for_status()
            for line in stream.iter_lines(decode_unicode=True):
                name, _, event[name] = line.partition(": ")
                if line or "data" not in event:
                    continue
                data, self.last_id = json.loads(event.pop("data")), event["id"]
                if event["event"] == "end":
                    return data
                self.text = "" if event["event"] == "restart" else self.text + data["text"]
        return None

    def check(self) -> int:
        """Compares what both clients got with the job's result, and returns the number of bytes."""
        end = self.end.result(PATIENCE_S)
        want = "".join(f"{n} Å全\n" for n in range(int(end["result"])))
        assert self.text == want, (self.url, end, self.text)
        got = json.loads(self.node.communicate(timeout=PATIENCE_S)[0])
        assert (got["text"], got["end"]["result"], got["status"]) == (want, end["result"], 204), (self.url, got)
        return len(want.encode())


def send_until_done() -> int:
    """Sends jobs without pause, so that the kills interrupt requests. Returns their number."""
    count = 0
    while not Path("done").exists():
        send("sends", str(count))
        count += 1
    return count


def await_more_output(followers: list[Follower]) -> None:
    sizes = {f: len(f.text) for f in followers}
    until("more output arrives", lambda: all(len(f.text) > n + 200 or f.end.done() for f, n in sizes.items()))


def run(pool: ThreadPoolExecutor) -> None:
    os.umask(0o077)
    Path("secret").write_text(secrets.token_hex())
    Path("password").write_text(LOGIN[1])
    Path("worker.py").write_text(WORKER)
    os.environ.update(LEASEMQ_ADDR=",".join(CLIENT.values()), NODE_EXTRA_CA_CERTS=CA)
    leasemq("cert", "dev", "cert")
    nodes = {name: start_node(name) for name in NODES}
    await_nodes()
    leasemq("user", "add", LOGIN[0], "--password-file", "password")
    os.environ.update(LEASEMQ_USER=LOGIN[0], LEASEMQ_PASSWORD=LOGIN[1])
    for topic in ("jobs", "sends", "keys"):
        leasemq("topic", "create", topic, "--unique-for", "1h")
    leasemq("group", "create", "g", "--topic", "jobs")
    start("worker", sys.executable, "-m", "leasemq", "worker:app", "--workers", str(JOBS_PER_KILL))
    start_nginx(Path(sys.argv[1]).read_text())
    assert send("keys", '"k"') == send("keys", "k")

    sender, total_bytes = pool.submit(send_until_done), 0
    for kill in range(KILLS):
        names = [f"job-{kill}-{i}" for i in range(JOBS_PER_KILL)]
        followers = [Follower(send("jobs", name), pool) for name in names]
        await_more_output(followers)
        leader = re.findall(r"^(\w)\s.*\bleader\b", leasemq("cluster", "list"), re.MULTILINE)[0]
        nodes[leader].kill()
        nodes[leader].wait()
        await_more_output(followers)
        nodes[leader] = start_node(leader)
        await_nodes()
        for name in names:
            Path(name).touch()
        total_bytes += sum(f.check() for f in followers)
        print(f"Kill {kill + 1}, of node {leader}: both clients have all output.", flush=True)
    Path("done").touch()
    want = {"jobs": KILLS * JOBS_PER_KILL, "sends": sender.result()}
    stored = {t["name"]: t["sent"] for t in json.loads(leasemq("topic", "list", "-o", "json")) if t["name"] in want}
    assert stored == want, (stored, want)
    print(f"Each client got all {total_bytes} bytes, and each job is stored once: {stored}.")


def main() -> None:
    pool = ThreadPoolExecutor(JOBS_PER_KILL + 1)
    try:
        run(pool)
    except BaseException:
        for log in Path().glob("*.log"):
            print(f"== {log}", *log.read_text().splitlines()[-10:], sep="\n", flush=True)
        raise
    finally:
        Path("done").touch()
        for child in reversed(children):
            child.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                child.wait(10)
            child.kill()


if __name__ == "__main__":
    main()
