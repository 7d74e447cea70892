"""Which handlers a worker runs, and what it reports while it starts."""

import re
import subprocess
import sys
import urllib.error
import urllib.request

import pytest
from conftest import PATIENCE, stored, wait_for

import leasemq
from leasemq.testing import Broker

HANDLERS = """
for topic, group in [("mail", "g"), ("mail", "audit"), ("sms", "g"), ("gpu", "g")]:
    app.handler(topic, group=group)(lambda job: note(job.topic, job.group))
"""


@pytest.mark.parametrize(
    ("flags", "ran"),
    [
        ("--topic mail", ["mail audit", "mail g"]),
        ("--topic=sms --workers 2 --topic mail --group g", ["mail g", "sms g"]),
        ("--topic sms,gpu", ["gpu g", "sms g"]),
    ],
)
def test_flags_select_among_the_handlers(project, sender, flags, ran):
    project.write(HANDLERS)
    for topic in ("mail", "sms", "gpu"):
        sender.send(topic, "x")
    assert sorted(project.drain(*flags.split())) == ran


def test_a_worker_puts_only_the_schedules_of_its_topics(project):
    project.write("""
        for topic in ("mail", "gpu"):
            app.task(name=topic + "-nightly", topic=topic, cron="0 2 * * *")(lambda: None)
    """)
    project.drain("--topic", "mail")
    assert re.findall(r"\w+-nightly", project.broker.run("schedule", "list"))[:1] == ["mail-nightly"]
    assert "gpu" not in project.broker.run("schedule", "list")


def test_an_unknown_name_is_refused(project):
    project.write(HANDLERS)
    for flags, error in {
        "--topic mial": "--topic 'mial' is not among the app's topics: gpu, mail, sms",
        "--topic=": "--topic '' is not among",
        "--group h": "--group 'h' is not among the app's groups: audit, g",
        "--topic sms --group audit": "none of the chosen groups reads the topic sms",
        "--topic": "expected one argument",
        "--topic sms gpu": "unexpected argument 'gpu'",
        "--workers 2 gpu": "unexpected argument 'gpu'",
        "--behind-proxy gpu": "unexpected argument 'gpu'",
        "--behind-proxy true": "write --behind-proxy=true",
        "--tls False": "write --tls=false",
        "--tls gpu": "unexpected argument 'gpu'",
    }.items():
        command = [sys.executable, "-m", "leasemq", "worker:app", "--until-empty", *flags.split()]
        done = subprocess.run(
            command, cwd=project.directory, env=project.broker.env, capture_output=True, text=True, timeout=PATIENCE
        )
        assert (done.returncode, error in done.stderr) == (2, True), done.stderr


def status_of(url):
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=PATIENCE) as response:
            return response.status
    except urllib.error.HTTPError as error:
        return error.code


def test_a_slow_startup_hook_delays_readiness_and_gets_no_advice_about_npm(project, read_stderr):
    project.write("""
        @app.on_startup
        def load():
            while not os.path.exists("loaded"):
                time.sleep(0.05)

        app.handler("t", group="g")(print)
    """)
    project.start("--health", "127.0.0.1:0")

    def logged(pattern):
        return re.search(pattern, read_stderr())

    url = "http://" + wait_for(lambda: logged(r"address=(\S+)\n"), "the health port")[1]
    wait_for(lambda: logged("still starting.*\n"), "the report of a slow start")
    assert not logged("npm")
    assert (status_of(url + "/healthz"), status_of(url + "/readyz")) == (200, 503)
    (project.directory / "loaded").touch()
    wait_for(lambda: status_of(url + "/readyz") == 200, "readiness")


def test_the_worker_starts_although_an_import_changes_the_directory(project, sender):
    (project.directory / "data").mkdir()
    project.write("""
        os.chdir("data")
        app.handler("t", group="g")(lambda job: note("ran"))
    """)
    sender.send("t", "x")
    project.drain()
    assert (project.directory / "data/notes").read_text() == "ran\n"


@pytest.mark.parametrize("setting", ["variable", "nothing", "variable and flag"])
def test_a_plain_sender_in_a_job_follows_the_variable_and_else_the_worker(project, sender, setting):
    project.write(
        """
        @app.handler("t", group="g")
        def handle(job):
            leasemq.Sender().send("out", "plain")
            app.send("out", "app")
        """,
        app=f"leasemq.App({project.broker.addr!r})",
    )
    sender.send("t", "x")
    with Broker(timeout=PATIENCE) as other:
        env = other.env
        if setting == "nothing":
            del env["LEASEMQ_ADDR"]
        flags = ["--addr", project.broker.addr] if "flag" in setting else []
        command = [sys.executable, "-m", "leasemq", "worker:app", "--until-empty", *flags]
        subprocess.run(command, cwd=project.directory, env=env, check=True, timeout=PATIENCE)
        of_worker = sorted(message["body"] for message in stored(project.broker, "out"))
        assert of_worker == (["app"] if setting == "variable" else ["app", "plain"])
        if setting == "variable":
            assert [message["body"] for message in stored(other, "out")] == ["plain"]


def test_the_flag_concurrency_overrides_the_app(project, sender):
    project.write(f"""
        import threading
        together = threading.Barrier(3, timeout={PATIENCE / 2})
        app.task(name="meet", retries=0)(lambda: note(together.wait()))
    """)
    sender.send_batch("tasks", [leasemq.Message({}, tag="meet")] * 3)
    assert sorted(project.drain("--concurrency", "3")) == ["0", "1", "2"]
    for wrong in ("0", "4097", "many"):
        assert project.start(f"--concurrency={wrong}").wait(PATIENCE) == 2


def test_a_binary_before_0_12_is_refused(project):
    project.write('app.handler("t", group="g")(print)')
    features_of_0_11 = (
        "rules,retire,result,output,fail_delay,priorities,schedules,retries,tasks,timeouts,last_attempt,stack,steps,"
        "step_recovery,step_branches,unique_until,strict_unique,unique_rules"
    )
    child = ["env", f"LEASEMQ_WORK_FEATURES={features_of_0_11}", sys.executable, "-m", "leasemq", "worker:app"]
    work = [project.broker.env["LEASEMQ_BINARY"], "work", "--persistent", "--until-empty", "--", *child]
    with subprocess.Popen(work, cwd=project.directory, env=project.broker.env, stderr=subprocess.PIPE) as worker:
        project.workers.append(worker)
        assert any(b"upgrade the binary" in line for line in worker.stderr)
        worker.terminate()
