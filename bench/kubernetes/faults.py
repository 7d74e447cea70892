"""Restarts, upgrades and faults under load."""

import re
import time
from pathlib import Path

from kube import DIR, MACHINES, REGISTRY, ROOT, VERSION, Namespace, expect, on_machine, run, wait_until
from traffic import ALL_LONG_JOBS, WORKERS, Traffic

SESSION_TIMEOUT_SECONDS = 30  # of the profile "jobs"
FAILOVER_SECONDS = 3
KILLS = 320


def single() -> None:
    """A single broker is restarted, and then has no pod for longer than the session timeout."""
    with Namespace("single") as broker:
        broker.install()
        with Traffic(broker) as traffic:
            traffic.start_workers()
            traffic.start_senders()
            began = time.time()
            with broker.restarting():
                broker.kubectl("rollout", "restart", "statefulset/leasemq")
            traffic.report("rollout restart", began)
            began = time.time()
            broker.kubectl("scale", "statefulset/leasemq", "--replicas=0")
            time.sleep(SESSION_TIMEOUT_SECONDS + 15)
            broker.kubectl("scale", "statefulset/leasemq", "--replicas=1")
            traffic.report("45 s without a pod", began)
            traffic.verify()
        warnings = re.findall(r'.*"level":"(?:WARN|ERROR)".*', broker.kubectl("logs", "leasemq-0"))
        expect(not warnings, f"the broker warns: {warnings}")


def cluster() -> None:
    """Three nodes are restarted by kubectl and by Helm, and their leader is deleted."""
    with Namespace("cluster") as broker:
        broker.install("nodes=3")
        with Traffic(broker) as traffic:
            traffic.start_workers()
            traffic.start_senders()
            began = time.time()
            with broker.restarting():
                broker.kubectl("rollout", "restart", "statefulset/leasemq")
            traffic.report("rollout restart", began)
            began = time.time()
            with broker.restarting():
                broker.upgrade("settings.retention=7d", wait=False)
            traffic.report("helm upgrade", began)
            for how in ([], ["--grace-period=0", "--force"]):
                began = time.time()
                broker.kubectl("delete", "pod", broker.leader(), *how)
                broker.await_brokers(3)
                traffic.report(" ".join(["deleted leader", *how]), began)
            traffic.verify()


def _manifest(path: Path, tag: str, without: str = "choose|login") -> str:
    """By default, it chooses an open broker, as the first lines of the manifests say."""
    text = re.sub(rf"(?m)^.*# ({without})\n", "", path.read_text())
    return text.replace("image: leasemq", f"image: {REGISTRY}/leasemq:{tag}").replace('cpu: "1"', "cpu: 50m")


def upgrade() -> None:
    """The manifests and the image of the previous release are replaced, under its own clients."""
    path = ROOT / "deploy/kubernetes.yaml"
    old, new = _manifest(DIR / "previous/kubernetes.yaml", "previous"), _manifest(path, VERSION)
    for flags in ([], ["--server-side"]):
        with Namespace("apply") as broker:
            command = ["apply", *flags, "-f", "-"]
            broker.kubectl(*command, stdin=old)
            said = broker.kubectl(*command, stdin=_manifest(path, VERSION, without="nothing"), fails=True)
            expect("choose a login" in said, said)
            expect(broker.get("statefulset/leasemq")["metadata"]["generation"] == 1, "the StatefulSet has changed")
            for name, key in (("leasemq-login", "password"), ("leasemq-metrics", "token")):
                broker.kubectl("create", "secret", "generic", name, f"--from-literal={key}={key}-0123456789abcdef")
            broker.kubectl(*command, stdin=_manifest(path, VERSION, without="choose"))
            broker.kubectl("rollout", "status", "statefulset/leasemq", "--timeout=3m")
            expect("admin" in broker.leasemq("user", "list", "--addr", "leasemq:7650"), "there is no first user")

    with Namespace("upgrade") as broker:
        broker.kubectl("apply", "-f", "-", stdin=old)
        broker.await_brokers(1)
        with Traffic(broker, "previous") as traffic:
            traffic.start_workers()
            traffic.start_senders()
            began = time.time()
            with broker.restarting():
                broker.kubectl("apply", "-f", "-", stdin=new)
            traffic.report("single broker", began)
            traffic.verify()

    with Namespace("upgrade") as broker:
        broker.kubectl("create", "secret", "generic", "leasemq-cluster", "--from-literal=secret=0123456789abcdef")
        broker.kubectl("apply", "-f", "-", stdin=_manifest(DIR / "previous/kubernetes-cluster.yaml", "previous"))
        broker.await_brokers(3)
        manifest = _manifest(ROOT / "deploy/kubernetes-cluster.yaml", VERSION)
        with Traffic(broker, "previous") as traffic:
            traffic.start_workers()
            traffic.start_senders()
            began = time.time()
            broker.kubectl("apply", "-f", "-", stdin=manifest)
            run(ROOT / "deploy/kubernetes-restart", broker.name)
            traffic.report("three nodes", began)
            traffic.verify()
        expect({node["version"] for node in broker.nodes()} == {VERSION}, f"the nodes are {broker.nodes()}")
        broker.kubectl("delete", "-f", "-", "--cascade=foreground", stdin=manifest)
        values = "nodes=3,cluster.existingSecret=leasemq-cluster"
        expect("has data already" in broker.install(values, fails=True), "the chart has turned a login on")
        broker.install(values, "users.open=true")
        expect("long-go" in broker.leasemq("group", "list"), "the chart has not found the manifest's data")


def mistake() -> None:
    """The cluster's manifest gets a mistyped setting, and each of the other two pods is lost."""
    with Namespace("mistake") as broker:
        broker.kubectl("create", "secret", "generic", "leasemq-cluster", "--from-literal=secret=0123456789abcdef")
        manifest = _manifest(ROOT / "deploy/kubernetes-cluster.yaml", VERSION)
        broker.kubectl("apply", "-f", "-", stdin=manifest)
        broker.await_brokers(3)
        broker.kubectl("apply", "-f", "-", stdin=manifest.replace("value: 40GB", "value: 40 gigs"))
        said = run(ROOT / "deploy/kubernetes-restart", broker.name, 10, fails=True)
        expect("restarting leasemq-2" in said, said)
        broker.await_crash("leasemq-2")
        for pod in ("leasemq-1", "leasemq-0"):
            broker.kubectl("delete", "pod", pod)
            broker.await_brokers(2)
        print("  both pods have returned with their old settings")
        broker.kubectl("apply", "-f", "-", stdin=manifest.replace("value: 40GB", "value: 30GB"))
        run(ROOT / "deploy/kubernetes-restart", broker.name)
        broker.await_brokers(3)
        broker.kubectl("delete", "pod", "leasemq-0")
        broker.await_brokers(3)
        expect("30GB" in str(broker.get("pod/leasemq-0")["spec"]), "a pod has lost the corrected setting")


def machine() -> None:
    """The leader's machine loses its link, while 120 Go senders and 20 Python senders use the cluster's Service."""
    with Namespace("machine") as broker:
        broker.install("nodes=3,users.open=true")  # the time of 140 logins would hide that of the failover
        leader = broker.leader()
        lost = broker.get(f"pod/{leader}")["spec"]["nodeName"]
        others = [name for name in MACHINES if name != lost]
        with Traffic(broker) as traffic:
            traffic.start_workers(nodeName=others[0])
            traffic.start_senders(120, 20, nodeName=others[1])
            expect(broker.leader() == leader, "the load has moved the lead")
            try:
                run("ip", "link", "set", lost, "nomaster")
                began = time.time()
                time.sleep(15)
                pauses = traffic.pauses_since(began)
            finally:
                run("ip", "link", "set", lost, "master", "br0")
            for kind in ("go", "py"):
                own = [pause for sender, pause in pauses.items() if sender.startswith(kind)]
                print(f"  {len(own)} senders ({kind}) went on after {min(own):.2f} to {max(own):.2f} s")
            slow = {sender: round(pause, 2) for sender, pause in pauses.items() if pause > FAILOVER_SECONDS}
            expect(not slow, f"these senders took over {FAILOVER_SECONDS} s: {slow}")
            for name in WORKERS:
                log = traffic.kubectl("logs", f"deployment/{name}")
                expect("no will" not in log, f"the {name} worker lost its will")
            broker.await_brokers(3)
            traffic.verify()


def rollouts() -> None:
    """Workers are replaced three times, and killed after a grace period of 10 s, while their long jobs run."""
    with Namespace("rollouts") as broker:
        broker.install()
        with Traffic(broker) as traffic:
            traffic.start_workers(replicas=2)
            for _ in range(3):
                old = [f"pod/{pod['metadata']['name']}" for pod in traffic.get("pods")["items"]]
                began = time.time()
                traffic.kubectl("rollout", "restart", *(f"deployment/{name}" for name in WORKERS))
                traffic.kubectl("wait", "--for=delete", "--timeout=3m", *old)
                traffic.await_long_jobs(since=began)
            traffic.finish_long_jobs()
            print(
                f"  {len(ALL_LONG_JOBS)} long jobs started {len(traffic.ids('started'))} times; all are done, none dead"
            )


def kills() -> None:
    """Workers are killed behind the Service of a broker that is busy and limited to a tenth of a core."""
    with Namespace("kills") as broker:
        broker.install("resources.limits.cpu=100m,users.open=true")  # the limit leaves no time for hundreds of logins
        with Traffic(broker) as traffic:
            traffic.start_pod("flood", ["load", "flood"])
            traffic.start_pod("kill", ["load", "kill", str(KILLS)])
            wait_until("all workers are killed", lambda: len(traffic.ids("moved")) == KILLS, 900)
            waits = sorted(map(float, traffic.ids("moved")))
            stat = "cat /sys/fs/cgroup/cpu/kubepods/burstable/pod{uid}/cpu.stat".format(
                **broker.get("pod/leasemq-0")["metadata"]
            )
            periods, throttled = re.findall(
                r"\d+", on_machine(broker.get("pod/leasemq-0")["spec"]["nodeName"], *stat.split())
            )[:2]
            print(f"  the broker was throttled in {throttled} of {periods} periods")
            print(f"  {KILLS} jobs moved after {waits[KILLS // 2]:.2f} s in the median, and {waits[-1]:.2f} s at most")
            expect(2 * int(throttled) > int(periods), "the broker was not busy")
            late = [wait for wait in waits if wait > SESSION_TIMEOUT_SECONDS / 2]
            # One run in about 60 has a kill that leaves no will. docs/reference/delivery.md names the cause.
            expect(not late, f"these jobs waited for the session timeout: {late}")
