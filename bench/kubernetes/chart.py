"""The chart's options and checks, and the commands of its page."""

import base64
import contextlib
import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

from kube import DIR, MACHINES, REGISTRY, ROOT, VERSION, Namespace, expect, on_machine, run, wait_until
from traffic import Traffic

CONSOLE = "http://localhost:7656"
PASSWORD = "a password for the test"


@contextlib.contextmanager
def _forwarding(command: list[str]) -> Iterator[None]:
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as forward:
        try:
            expect(forward.stdout and "Forwarding" in forward.stdout.readline(), "the port is not forwarded")
            yield
        finally:
            forward.terminate()


def _log_in_with_a_browser(password: str, group: str) -> None:
    from playwright.sync_api import sync_playwright  # type: ignore[import-not-found, unused-ignore]

    with sync_playwright() as playwright:
        tab = playwright.chromium.launch(executable_path=shutil.which("chromium-headless-shell")).new_page()
        tab.goto(CONSOLE)
        tab.locator("#login").wait_for()
        expect(group not in tab.content(), "the console shows a group before the login")
        tab.get_by_role("textbox", name="User").fill("admin")
        tab.get_by_label("Password").fill(password)
        tab.get_by_role("button", name="Log in").click()
        tab.get_by_role("link", name=group).first.wait_for()


def _put_certificate(broker: Namespace) -> Path:
    """Puts a new certificate with a new CA into the Secret tls, and returns the CA's file."""
    files = broker.files
    run("leasemq", "cert", "dev", files, "--force", "--host", f"leasemq.{broker.name}.svc")
    keys = {"tls.crt": "broker.crt", "tls.key": "broker.key", "ca.crt": "ca.crt"}
    sources = [f"--from-file={key}={files / name}" for key, name in keys.items()]
    secret = broker.kubectl("create", "secret", "generic", "tls", *sources, "--dry-run=client", "--output=json")
    broker.kubectl("apply", "-f", "-", stdin=secret)
    return files / "ca.crt"


STRANGER = """
import ssl, sys, urllib.error, urllib.request
for url in sys.argv[1:]:
    try:
        print(urllib.request.urlopen(url, timeout=10, context=ssl._create_unverified_context()).status)
    except urllib.error.HTTPError as error:
        print(error.code)
    except OSError as error:
        print("refused" if "refused" in str(error) else error)
"""


def _check_stranger(broker: Namespace, ca: Path) -> None:
    with Traffic(broker) as traffic:
        shutil.copy(ca, traffic.files)
        traffic.start_pod("stranger", ["busybox", "sleep", "600"])
        traffic.kubectl("wait", "--for=condition=Ready", "pod/stranger", "--timeout=2m")
        host, pod = f"leasemq.{broker.name}.svc", broker.get("pod/leasemq-0")["status"]["podIP"]
        inside = ["exec", "stranger", "--"]
        for command in (["topic", "list"], ["send", "--topic=orders", "x"], ["backup", "-"]):
            flags = [f"--addr={host}:7651", "--ca=/events/ca.crt"]
            said = traffic.kubectl(*inside, "leasemq", *command, *flags, fails=True)
            expect("has users" in said, f"{command}: {said}")
        want = {
            f"https://{host}:7652/api/groups": "401",
            f"https://{host}:7652/metrics": "401",
            f"https://{host}:7653/v1/topics/orders/messages/x": "401",
            f"http://{pod}:7650": "refused",
            f"http://{pod}:7656": "refused",
        }
        got = traffic.kubectl(*inside, "python", "-c", STRANGER, *want).splitlines()
        expect(got == list(want.values()), f"a pod without a password got {got} from {list(want)}")


def secure() -> None:
    """Three nodes with TLS, users, definitions and the gateway; a stranger, a browser and a new certificate."""
    with Namespace("secure") as broker:
        ca = _put_certificate(broker)
        broker.kubectl("create", "secret", "generic", "admin", f"--from-literal=password={PASSWORD}\n")
        broker.kubectl(
            "create", "secret", "generic", "keys", f"--from-literal=keys=shop 0123456789abcdef admin {PASSWORD}"
        )
        broker.install(
            "nodes=3,tls.existingSecret=tls,users.existingSecret=admin,api.enabled=true",
            "gateway.enabled=true,gateway.keysSecret=keys,gateway.resources.requests.cpu=50m",
            "definitions.topics.orders.queues=4,definitions.groups.billing.topics[0]=orders",
        )
        broker.helm("test", "leasemq")
        gateway = ["exec", "deployment/leasemq-gateway", "--", "leasemq", "health", "--container"]
        expect(broker.kubectl(*gateway) == "ok\n", "the image's health check has not asked the gateway")
        _check_stranger(broker, ca)
        print("  a pod without a password is refused on every port")
        with _forwarding(["kubectl", "--namespace", broker.name, "port-forward", "leasemq-0", "7656"]):
            _log_in_with_a_browser(PASSWORD, "billing")
        print("  a browser has logged in through a forwarded port")

        pods, ca = broker.broker_pods(), _put_certificate(broker)
        address = broker.get(f"pod/{broker.leader()}")["status"]["podIP"] + ":7651"
        client = ["leasemq", "topic", "list", f"--addr={address}", f"--ca={ca}", "--server-name=localhost"]
        login = {**os.environ, "LEASEMQ_USER": "admin", "LEASEMQ_PASSWORD": PASSWORD}
        wait_until(
            "the new certificate is used", lambda: not subprocess.run(client, env=login, capture_output=True).returncode
        )
        expect(broker.broker_pods() == pods, "the new certificate has restarted a pod")
        print("  a renewed certificate needed no restart")

        broker.kubectl("patch", "secret/tls", "--patch", '{"data": {"ca.crt": null}}')
        broker.helm("test", "leasemq")
        print("  the chart's clients need no ca.crt")

        broker.upgrade("definitions.groups.billing.profile=nonsense", fails=True)
        expect("nonsense" in broker.kubectl("logs", "job/leasemq-definitions"), "the Job's log lacks the mistake")


def scale() -> None:
    """Dangerous values are refused; a cluster is installed again, grows to five nodes, and shrinks to three."""
    with Namespace("scale") as broker:
        values = "nodes=3,cluster.antiAffinity=preferred"
        broker.install(values)
        broker.leasemq("send", "--topic=kept", "the first message")
        broker.refused("nodes=1", "cannot become a single broker")
        broker.refused("nodes=1,standby.source=elsewhere:7650,users.open=true", "a standby cannot take over")
        broker.refused("fullnameOverride=other", "empty volumes")
        broker.refused("persistence.size=60Gi", "cannot change the volumes")
        broker.refused("cluster.existingSecret=other", "could not join the others")

        run("kubectl", "cordon", *MACHINES)
        try:
            broker.kubectl("delete", "pod", "leasemq-0")
            broker.refused("settings.retention=7d", "not ready: leasemq-0")
        finally:
            run("kubectl", "uncordon", *MACHINES)

        secret = broker.get("secret/leasemq-cluster")["data"]
        broker.helm("uninstall", "leasemq", "--cascade=foreground")  # with --wait, Helm 4 can give up at once
        broker.kubectl("wait", "--for=delete", "statefulset/leasemq", "--timeout=2m")
        expect("earlier cluster" in broker.install(fails=True), "one node was installed on the volumes of three")
        broker.install(values)
        expect(broker.get("secret/leasemq-cluster")["data"] == secret, "the second install has another secret")
        expect(len(base64.b64decode(secret["secret"])) >= 32, "the secret is short")
        print("  seven dangerous changes were refused, and a second install found its secret")

        with Traffic(broker) as traffic:
            traffic.start_workers()
            traffic.start_senders()
            broker.upgrade("nodes=5", wait=False)
            for pod in ("leasemq-2", "leasemq-1", "leasemq-0"):
                broker.kubectl("delete", "pod", pod)
                broker.await_pod(pod)
            broker.await_brokers(5)
            expect(sum(node["voter"] for node in broker.nodes()) == 5, f"the nodes are {broker.nodes()}")
            if broker.leader() in ("leasemq-3", "leasemq-4"):
                broker.leasemq("cluster", "transfer", "leasemq-0")
            for pod in ("leasemq-4", "leasemq-3"):
                broker.leasemq("cluster", "remove", pod)
            broker.confirm("nodes=3", "still counts 5 nodes")
            broker.kubectl("delete", "pvc", "data-leasemq-3", "data-leasemq-4")
            broker.kubectl("delete", "statefulset", "leasemq", "--cascade=orphan")
            with broker.restarting():
                broker.upgrade("persistence.size=60Gi", wait=False)
            traffic.verify()
        expect([node["name"] for node in broker.nodes()] == [f"leasemq-{i}" for i in range(3)], str(broker.nodes()))
        expect("the first message" in broker.leasemq("pop", "--topic=kept", "--group=late"), "the data is lost")


def page() -> None:
    """Runs the commands of docs/kubernetes.md as they are written, in the namespace "default"."""
    files = DIR / "state/files/page"
    files.mkdir(parents=True)
    (files / "deploy").symlink_to(ROOT / "deploy")
    for machine in MACHINES:
        on_machine(
            machine, "ctr", "-n", "k8s.io", "images", "tag", f"{REGISTRY}/load:{VERSION}", f"{REGISTRY}/encode:1"
        )
    blocks = re.findall(r"(?s)(.*?)```(\w+)\n(.*?)```", (ROOT / "docs/kubernetes.md").read_text())
    for before, language, text in blocks:
        if language == "yaml" and (name := re.search(r"Save [^:]*?as\s`(\w+\.yaml)`", before)):
            (files / name[1]).write_text(text)
        elif "port-forward" in text:
            show_password, forward = text.splitlines()
            with _forwarding(shlex.split(forward)):
                _log_in_with_a_browser(run("bash", "-c", show_password), "hello")
        elif language == "sh":
            said = run("bash", "-euo", "pipefail", "-c", text, cwd=files)
            expect("group list" not in text or "encode" in said, f"the restored broker lacks a group:\n{said}")
    promoted = run("kubectl", "-n", "main", "exec", "spare-leasemq-0", "--", "leasemq", "user", "list")
    expect("shop" in promoted, f"the promoted standby lacks a user:\n{promoted}")
    print(f"  {sum(language == 'sh' for _, language, _ in blocks)} blocks of commands have run")
    run("kubectl", "delete", "namespace", "main", "rendered", "--wait=false")
    run("kubectl", "delete", "deployment", "encode")
    run("helm", "uninstall", "leasemq")
