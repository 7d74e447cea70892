"""A default install, and the ways to change a release: upgrades from the previous chart, rollbacks and renders."""

import json
import re
import time

from kube import CHART, DIR, REGISTRY, SMALL, Namespace, expect, run, wait_until
from traffic import Traffic

CHANGED_PASSWORD = "a changed password"


def _expect_refused_stranger(broker: Namespace) -> None:
    """The test cluster enforces no network policy, like many real ones."""
    with Traffic(broker, has_password=False) as traffic:
        traffic.start_pod("stranger", ["busybox", "sleep", "600"])
        traffic.kubectl("wait", "--for=condition=Ready", "pod/stranger", "--timeout=2m")
        for command in (["peek", "--topic=short"], ["topic", "delete", "short", "--yes"]):
            said = traffic.kubectl("exec", "stranger", "--", "leasemq", *command, fails=True)
            expect("has users" in said, f"{command}: {said}")


def _topics(broker: Namespace) -> dict[str, dict[str, object]]:
    topics: dict[str, dict[str, object]] = json.loads(broker.leasemq("export", "--output=json")).get("topics") or {}
    return topics


def default() -> None:
    """A default install refuses a stranger; its definitions are rolled back; it is stopped, and stays so."""
    with Namespace("default") as broker:
        notes = broker.install()
        broker.helm("test", "leasemq")
        _expect_refused_stranger(broker)
        password = run("bash", "-c", re.findall(r"kubectl .* get secret .*", notes)[0])
        expect(password == broker.password(), f"the notes do not lead to the password:\n{notes}")
        print("  a pod of another namespace is refused")

        broker.leasemq("topic", "create", "orders")  # as the worker of a parent chart does
        unlimited = _topics(broker)["orders"]
        broker.upgrade("definitions.topics.orders.queues=4,definitions.topics.orders.max-age=30d")
        month = _topics(broker)["orders"]
        broker.upgrade("definitions.topics.orders.max-age=1m")
        expect(unlimited != month != _topics(broker)["orders"], "the definitions were not applied")
        for revision, want in ((2, month), (1, unlimited)):
            broker.helm("rollback", "leasemq", revision)
            expect(_topics(broker)["orders"] == want, f"revision {revision} has {_topics(broker)['orders']}")
        print("  a rollback has undone a mistaken max-age")

        broker.upgrade("settings.retension=7d", wait=False, hooks=False)
        wait_until("the broker has failed", lambda: not broker.broker_pods())
        broker.helm("rollback", "leasemq", "--wait")
        print("  a rollback has repaired a broker that did not start")

        broker.kubectl("scale", "statefulset/leasemq", "--replicas=0")
        broker.refused("settings.retention=7d", "this release is stopped")
        broker.upgrade("stopped=true")
        broker.upgrade("settings.retention=7d")
        expect(broker.get("statefulset/leasemq")["spec"]["replicas"] == 0, "an upgrade has started the broker")
        broker.confirm("stopped=false", "this release is stopped")
        expect(broker.password() == password, "the password has changed")
        expect("168h" in broker.leasemq("config", "show"), "the setting has not reached the broker")


def _replace_password(broker: Namespace, password: str) -> None:
    """The new Secret has none of the labels and annotations of the old one."""
    broker.leasemq("user", "passwd", "admin", "--password-file=-", stdin=password)
    broker.kubectl("delete", "secret", "leasemq-login")
    broker.kubectl("create", "secret", "generic", "leasemq-login", f"--from-literal=password={password}")


def _expect_job(broker: Namespace, password: str, group: str) -> None:
    expect(broker.password() == password, "the password has changed")
    broker.leasemq("group", "create", group)
    got = broker.leasemq("pop", "--topic=kept", f"--group={group}", "--until-empty").split()
    expect(got == ["job"], f"the topic has {got}")


def history() -> None:
    """Under a quota, rollbacks keep a changed password and do not start a stopped release, which is installed again."""
    with Namespace("history") as broker:
        broker.kubectl("create", "quota", "limits", "--hard=limits.cpu=2,limits.memory=4Gi")
        values = "resources.limits.cpu=1,podAnnotations.mesh=on"
        broker.install(values)
        broker.leasemq("send", "--topic=kept", "job")
        _replace_password(broker, CHANGED_PASSWORD)
        broker.upgrade("settings.retention=7d")
        broker.helm("rollback", "leasemq", 1, "--wait")
        _expect_job(broker, CHANGED_PASSWORD, "rolled-back")
        broker.helm("test", "leasemq")
        print("  under a quota on limits.cpu, a rollback has kept the changed password")

        broker.upgrade("stopped=true")
        stopped = broker.revision()
        broker.refused_rollback(1, "this release is stopped")
        hook = json.loads(broker.kubectl("get", "pods", "--selector=job-name=leasemq-rollback", "--output=json"))
        expect(hook["items"][0]["metadata"]["annotations"]["mesh"] == "on", "the hook lacks the pods' annotations")
        broker.upgrade("settings.retention=8d")
        broker.helm("rollback", "leasemq", stopped)
        expect(broker.get("statefulset/leasemq")["spec"]["replicas"] == 0, "a rollback has started the broker")
        print("  a stopped release rolls back only to a stopped revision")

        broker.helm("uninstall", "leasemq", "--wait")
        broker.install(values)
        _expect_job(broker, CHANGED_PASSWORD, "installed-again")


def _await_voters(broker: Namespace, count: int) -> None:
    broker.await_brokers(count)
    expect(sum(node["voter"] for node in broker.nodes()) == count, f"the nodes are {broker.nodes()}")


def rollback() -> None:
    """A broker grows to three nodes. Its rollback is refused. A forced one and a mistyped setting lose nothing."""
    with Namespace("rollback") as broker:
        broker.install()
        broker.upgrade("nodes=3", wait=False)
        broker.kubectl("delete", "pod", "leasemq-0")
        _await_voters(broker, 3)
        jobs = [f"job-{i}" for i in range(100)]
        broker.leasemq("send", "--topic=kept", stdin="\n".join(jobs))

        pods = broker.broker_pods()
        broker.refused_rollback(1, "would stop these members")
        expect(broker.broker_pods() == pods, "the rollback has restarted a pod")
        broker.upgrade("nodes=3")
        print("  the rollback is refused, and its advice lets the next upgrade pass")

        broker.helm("rollback", "leasemq", 1, "--no-hooks")  # as to a revision of an earlier chart
        wait_until("only one pod is left", lambda: broker.get("statefulset/leasemq")["status"]["replicas"] == 1)
        broker.upgrade("nodes=3", wait=False)
        broker.kubectl("rollout", "status", "statefulset/leasemq", "--timeout=3m")
        _await_voters(broker, 3)
        print("  after a forced rollback, the three nodes have returned on their volumes")

        broker.upgrade("settings.retention=7d")
        template = broker.get("statefulset/leasemq")["spec"]["template"]
        broker.upgrade("settings.retension=7d", wait=False, fails=True)
        expect("retension" in broker.kubectl("logs", "job/leasemq-check"), "the Job's log lacks the mistake")
        expect(broker.get("statefulset/leasemq")["spec"]["template"] == template, "the mistake is in the template")
        print("  a mistyped setting has not reached the StatefulSet")

        broker.upgrade("settings.retension=7d", wait=False, hooks=False)
        broker.await_crash("leasemq-2")
        broker.kubectl("annotate", "pod/leasemq-0", "refresh=now")  # makes the kubelet update the pod's volumes
        time.sleep(5)
        expect("no mistakes" in broker.leasemq("config", "check"), "the mistake has reached an old pod")
        broker.kubectl("delete", "pod", "leasemq-0")
        broker.await_brokers(2)
        print("  without the check, a lost pod has returned with its old settings")
        broker.upgrade("settings.retension=null")
        got = broker.leasemq("pop", "--topic=kept", "--group=late", "--until-empty").split()
        expect(sorted(got) == sorted(jobs), f"{len(got)} of {len(jobs)} jobs are left")


def renders() -> None:
    """Renders of three nodes are applied with kubectl, with other definitions each time, and then a pod is deleted."""
    with Namespace("renders") as broker:
        template = ["template", "leasemq", CHART, "--set", f"image.repository={REGISTRY}/leasemq,{SMALL},nodes=3"]
        expect("cluster.existingSecret" in broker.helm(*template, fails=True), "the chart has invented a secret")
        keys = [f"--from-literal={key}={key}-0123456789abcdef" for key in ("password", "token", "secret")]
        broker.kubectl("create", "secret", "generic", "own", *keys)
        template += ["--set", "users.existingSecret=own,monitoring.existingSecret=own,cluster.existingSecret=own"]

        def apply_render(topic: str, queues: int) -> None:
            text = broker.helm(*template, "--set", f"definitions.topics.{topic}.queues={queues}")
            broker.kubectl("apply", "-f", "-", stdin=text)
            broker.kubectl("wait", "--for=condition=Complete", "job", "--all", "--timeout=4m")
            broker.await_brokers(3)  # the Job needs only two of them
            expect(_topics(broker)[topic]["queues"] == queues, f"the topics are {_topics(broker)}")

        apply_render("first", 2)
        pods = broker.broker_pods()
        apply_render("second", 2)
        broker.leasemq("topic", "delete", "first", "--yes")
        apply_render("first", 2)
        expect(broker.broker_pods() == pods, "a render has restarted a pod")
        broker.kubectl("delete", "pod", "leasemq-1")
        _await_voters(broker, 3)


def previous() -> None:
    """The previous release's chart is upgraded under its own clients, which have no password."""
    with Namespace("previous") as broker:
        broker.install("image.tag=previous,settings.retention=7d,users.open=true", chart=DIR / "previous/helm/leasemq")
        with Traffic(broker, "previous") as traffic:
            traffic.start_workers()
            traffic.start_senders()
            began = time.time()
            with broker.restarting():
                broker.upgrade("image.tag=", wait=False)
            traffic.report("helm upgrade", began)
            traffic.verify()
        broker.confirm("users.open=false", "this release has no login")
        _expect_refused_stranger(broker)


def login() -> None:
    """A release of the previous chart keeps its password and its job through upgrades and rollbacks."""
    with Namespace("login") as broker:
        broker.install("image.tag=previous", chart=DIR / "previous/helm/leasemq")
        broker.leasemq("send", "--topic=kept", "job")
        password = broker.password()
        broker.upgrade("image.tag=,settings.retension=7d", wait=False, hooks=False)
        broker.await_crash("leasemq-0")
        broker.helm("rollback", "leasemq", 1, "--wait")
        _expect_job(broker, password, "previous")
        print("  a failed upgrade was rolled back to the previous chart")

        _replace_password(broker, CHANGED_PASSWORD)
        broker.upgrade("image.tag=")
        _expect_job(broker, CHANGED_PASSWORD, "upgraded")
        strategy = broker.get("statefulset/leasemq")["spec"]["updateStrategy"]
        expect("rollingUpdate" not in strategy, f"the upgrade has left {strategy}")
        print("  the upgrade has kept a Secret that the operator had replaced")

        broker.upgrade("stopped=true")
        broker.kubectl("wait", "--for=delete", "pod/leasemq-0", "--timeout=1m")
        broker.refused_rollback(1, "this release is stopped")
        print("  the hook of the previous chart does not start a stopped release either")
