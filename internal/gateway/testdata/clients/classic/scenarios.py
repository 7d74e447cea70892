"""Runs the classic Java client against three nodes and two gateways, and kills or freezes them. See .ci/gateway.

Usage: scenarios.py DIR SCENARIO CLIENT, where DIR has the programs and the installed clients. The module deployment is
that of bench/application. After a failure, the directory with all logs is kept.
"""

import json
import os
import random
import secrets
import shutil
import signal
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from deployment import NODES, Deployment, Failure

GATEWAYS = ["gateway-1", "gateway-2"]
TOPICS = ["concurrent", "orderly"]  # each has a group of the same name, with that kind of listener
KEYS = 100
READ_QUEUES = 32


class Job(NamedTuple):
    topic: str
    key: int = 0
    duration_ms: int = 0
    delay_level: int = 0
    failures: int = 0


class Event(NamedTuple):
    position: int
    process: str
    time_s: float


class Services(Deployment):
    """The servers, the processes of Service.java, and the ledger of their jobs."""

    def __init__(self, directory: Path, programs: Path, stack: ExitStack, client: str) -> None:
        super().__init__(directory, programs, stack)
        self.jobs: list[Job] = []
        self._classpath = f"{programs / client}/*:."
        self._gateways = {name: self._reserve_address() for name in GATEWAYS}
        self._events: dict[str, dict[int, list[Event]]] = defaultdict(dict)
        self._position = 0

    def start_all(self) -> None:
        for name in "secret", "jobs", "events":
            (self.directory / name).touch(0o600)
        (self.directory / "secret").write_text(secrets.token_hex(32))
        self._stack.callback(self._kill_all)
        for name in [*NODES, *GATEWAYS]:
            self.start(name)
        self.compile("Service")
        self.await_nodes()
        self.start("producer")

    def compile(self, program: str) -> None:
        source = Path(__file__).with_name(f"{program}.java")
        self.run("javac", "-proc:none", "-cp", self._classpath, "-d", ".", source)

    def _command(self, name: str) -> list[str | Path]:
        if name in NODES:
            return super()._command(name)
        if name in GATEWAYS:
            return [self.programs / "leasemq-gateway", "--listen", self._gateways[name]]
        jvm = ["-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", f"-Duser.home={self.directory / name}"]
        jvm.append("--add-opens=java.base/java.nio=ALL-UNNAMED")  # for version 4.7.1
        program = "StarterService" if name == "broadcast-starter" else "Service"
        return ["java", *jvm, "-cp", self._classpath, program, ";".join(self._gateways.values()), name]

    def add_consumer(self, name: str) -> None:
        """Starts a consumer, and sends jobs until both of its listeners have finished one."""
        self.start(name)
        probes: list[int] = []

        def works() -> bool:
            probes.extend(self.send([Job(topic, key) for topic in TOPICS for key in range(16, 32)]))
            finished = self.events("finished")
            return {self.jobs[n].topic for n in probes for e in finished.get(n, []) if e.process == name} == {*TOPICS}

        self.wait_until(f"{name} works", works)

    def add_broadcasting(self, *names: str) -> None:
        """Starts processes with broadcasting consumers, and waits until their start methods have returned."""
        before = len(self.events("started").get(0, []))
        for name in names:
            self.start(name)
        self.await_events("started", range(1), times=before + len(names))

    def cpu_time_s(self, name: str) -> float:
        user, system = Path(f"/proc/{self.running[name].pid}/stat").read_text().split()[13:15]
        return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")

    def send(self, jobs: list[Job]) -> range:
        """Passes jobs to the producer, and returns their numbers."""
        numbers = range(len(self.jobs), len(self.jobs) + len(jobs))
        self.jobs += jobs
        with (self.directory / "jobs").open("a") as file:
            for number in numbers:
                print(number, *self.jobs[number], file=file)
        return numbers

    def events(self, kind: str) -> dict[int, list[Event]]:
        """Returns the events of one kind by the number of their job."""
        with (self.directory / "events").open("rb") as file:
            file.seek(self._position)
            while (line := file.readline().decode()).endswith("\n"):
                name, number, process, time_ms = line.split()
                event = Event(self._position, process, int(time_ms) / 1000)
                self._events[name].setdefault(int(number), []).append(event)
                self._position += len(line)
        return self._events[kind]

    def await_events(self, kind: str, numbers: range, times: int = 1, share: float = 1) -> None:
        """Waits until this share of the jobs have had the event so many times."""

        def happened() -> bool:
            events = self.events(kind)
            return sum(len(events.get(n, [])) >= times for n in numbers) >= share * len(numbers)

        self.wait_until(f"the jobs in {numbers} have the event {kind!r}", happened)

    def find_leader(self) -> str:
        self.await_nodes()
        return super().find_leader()

    def check_ledger(self) -> None:
        """Waits until all jobs are acked. A listener must have finished each, and after its key's previous job."""
        self.await_events("sent", range(len(self.jobs)))
        self.wait_until("all is acked", lambda: not any(g["open"] + g["delayed"] for g in self.ask("group", "list")))
        began, finished = self.events("began"), self.events("finished")
        if lost := [number for number in range(len(self.jobs)) if number not in finished]:
            raise Failure(f"no listener has finished {len(lost)} jobs, such as {lost[:10]}")
        previous: dict[int, int] = {}
        for number, job in enumerate(self.jobs):
            if job.topic == "orderly":
                if job.key in previous and began[number][0].position < finished[previous[job.key]][0].position:
                    raise Failure(f"job {number} began before job {previous[job.key]} of its key was finished")
                previous[job.key] = number

    def find_repeated(self) -> list[int]:
        """Returns the jobs that began more often than the producer has called send."""
        calls = self.events("sending")
        return [number for number, events in self.events("began").items() if len(events) > len(calls[number])]

    def check_each_ran_once(self) -> None:
        self.check_ledger()
        if repeated := self.find_repeated():
            raise Failure(f"{len(repeated)} jobs were repeated, such as {repeated[:10]}")
        resent = sum(len(calls) > 1 for calls in self.events("sending").values())
        print(f"{len(self.jobs)} jobs, of which the application sent {resent} again after an error; none was repeated")


def ledger(s: Services, rng: random.Random) -> None:
    """Runs 100,000 jobs through 50 kills. Some jobs are slow, so that an early ack would lose them."""
    s.add_consumer("consumer-1")
    s.add_consumer("consumer-2")

    def random_job() -> Job:
        duration_ms = 1000 if rng.random() < 0.02 else rng.randrange(5)
        return Job(rng.choice(TOPICS), rng.randrange(KEYS), duration_ms, failures=int(rng.random() < 0.002))

    for role in rng.sample(["consumer", "gateway", "leader"], counts=[20, 15, 15], k=50):
        victim = s.find_leader() if role == "leader" else f"{role}-{rng.randint(1, 2)}"
        numbers = s.send([random_job() for _ in range(2000)])
        s.await_events("began", numbers, share=0.05)
        print(time.strftime("%H:%M:%S"), f"killing {victim} after {len(s.events('finished'))} jobs", flush=True)
        s.kill(victim)
        time.sleep(rng.uniform(0, 2))
        s.start(victim)
        s.await_events("finished", numbers, share=0.6)  # more than one of the two groups can finish
    s.check_ledger()
    interrupted = sum(map(len, s.events("began").values())) - sum(map(len, s.events("finished").values()))
    print(
        f"{len(s.jobs)} jobs, none lost or out of order; {interrupted} interrupted, {len(s.find_repeated())} repeated"
    )
    if not interrupted:
        raise Failure("no kill has interrupted a job")


def frozen_leader(s: Services, rng: random.Random) -> None:
    """Sends messages with delay level 2 while the leader is frozen 20 times, with and without an election."""
    s.add_consumer("consumer-1")

    def send_for(seconds: float) -> None:
        for _ in range(round(seconds * 10)):
            s.send([Job("concurrent", rng.randrange(KEYS), delay_level=2)])
            time.sleep(0.1)

    for _ in range(20):
        leader = s.running[s.find_leader()]
        send_for(2)
        leader.send_signal(signal.SIGSTOP)
        send_for(rng.uniform(0.3, 7))
        leader.send_signal(signal.SIGCONT)
    s.check_each_ran_once()
    sending, began = s.events("sending"), s.events("began")
    if early := [
        n for n, job in enumerate(s.jobs) if job.delay_level and began[n][0].time_s < sending[n][0].time_s + 5
    ]:
        raise Failure(f"the jobs {early} came early")


def take_over(s: Services, rng: random.Random) -> None:
    """Kills the consumer that runs some endless jobs, and then freezes the one that has taken them over."""
    s.add_consumer("consumer-1")
    numbers = s.send([Job(topic, key, duration_ms=3_600_000) for topic in TOPICS for key in range(4)])
    s.await_events("began", numbers)
    for attempt, (fault, limit_s) in enumerate([(signal.SIGKILL, 5), (signal.SIGSTOP, 40)], 1):
        s.add_consumer(f"consumer-{attempt + 1}")
        time.sleep(rng.uniform(0, 30))  # any point between two heartbeats
        fault_s = time.time()
        if fault == signal.SIGKILL:
            s.kill(f"consumer-{attempt}")
        else:
            s.running[f"consumer-{attempt}"].send_signal(fault)
        s.await_events("began", numbers, times=attempt + 1)
        moved_s = [s.events("began")[number][attempt].time_s - fault_s for number in numbers]
        print(f"after {fault.name}, the jobs moved in {min(moved_s):.1f} to {max(moved_s):.1f} s", flush=True)
        if min(moved_s) < 0 or max(moved_s) > limit_s:
            raise Failure(f"the jobs must move after the signal, and within {limit_s} s")


def long_job(s: Services, rng: random.Random) -> None:
    """Adds two consumers while jobs of five minutes and a backlog of short ones run."""
    s.add_consumer("consumer-1")
    s.await_events("began", s.send([Job(topic, duration_ms=300_000) for topic in TOPICS]))
    end_s = time.monotonic() + 300
    for name in "consumer-2", "consumer-3":
        s.send([Job(rng.choice(TOPICS), rng.randrange(KEYS), rng.randrange(200)) for _ in range(5000)])
        s.add_consumer(name)
    time.sleep(max(0, end_s - time.monotonic()))
    s.check_each_ran_once()


def broadcast(s: Services, rng: random.Random) -> None:
    """Sends 10,000 messages to three broadcasting consumers through 10 kills. It needs the client "starter"."""
    s.compile("StarterService")
    consumers = ["broadcast-1", "broadcast-2", "broadcast-starter"]
    s.add_broadcasting(*consumers)

    def have_saved_offsets() -> bool:
        files = [file for name in consumers for file in (s.directory / name).rglob("offsets.json")]
        with suppress(FileNotFoundError):  # a client is replacing its file
            return sum(file.read_text().count("queueId") for file in files) == READ_QUEUES * len(consumers)
        return False

    def all_have_arrived() -> bool:
        finished = s.events("finished")
        return all({e.process for e in finished.get(n, [])} == {*consumers} for n in range(len(s.jobs)))

    def send(count: int) -> range:
        return s.send([Job("broadcast", rng.randrange(KEYS), rng.randrange(20)) for _ in range(count)])

    # If its first request times out, a client returns from its start method without having reached a gateway.
    s.wait_until("the consumers have saved their offsets", have_saved_offsets)
    # The consumers come last, because the kill of a gateway could make their start fail.
    for role in [*rng.sample([*GATEWAYS, "leader"], counts=[2, 2, 3], k=7), *reversed(consumers)]:
        victim = s.find_leader() if role == "leader" else role
        s.await_events("began", send(500), share=0.05)
        print(time.strftime("%H:%M:%S"), f"killing {victim} after {len(s.jobs)} messages", flush=True)
        s.kill(victim)
        send(500)
        time.sleep(rng.uniform(0, 2))
        s.start(victim)
    s.wait_until("each consumer has each message", all_have_arrived)
    repeated = sum(len(events) - len(consumers) for events in s.events("finished").values())
    print(f"each consumer has got all {len(s.jobs)} messages; {repeated} deliveries were repeated")


def idle_broadcast(s: Services, rng: random.Random) -> None:
    """Prints what 100 idle broadcasting consumers cost. Each has its own connection, and reads one of 1,000 topics."""
    period_s = 45  # three rounds of pulls

    def measure(situation: str) -> None:
        before = {name: s.cpu_time_s(name) for name in [*NODES, *GATEWAYS]}
        time.sleep(period_s)
        shares = (f"{name} {(s.cpu_time_s(name) - used_s) / period_s:.1%}" for name, used_s in before.items())
        print(f"share of a core {situation}: {', '.join(shares)}", flush=True)

    s.kill("producer")
    (s.directory / "topics.yaml").write_text(json.dumps({"topics": {f"idle-{i}": {} for i in range(1000)}}))
    s.ask("apply", "topics.yaml")
    measure("without consumers")
    s.add_broadcasting("idle")
    measure("with 100 consumers")
    numbers = s.send([Job(f"idle-{i}") for i in range(100)])
    s.start("producer")
    s.await_events("finished", numbers)


def one_key(s: Services, rng: random.Random) -> None:
    """Prints how fast an orderly listener works off a backlog of empty jobs with one key."""
    s.add_consumer("consumer-1")
    s.ask("group", "pause", "orderly")
    numbers = s.send([Job("orderly")] * 1000)
    s.await_events("sent", numbers)
    s.ask("group", "resume", "orderly")
    s.check_ledger()
    # The client itself may have sent the probes of add_consumer twice, after a timeout during its start.
    if repeated := [number for number in s.find_repeated() if number in numbers]:
        raise Failure(f"{len(repeated)} jobs were repeated, such as {repeated[:10]}")
    finished = s.events("finished")
    print(f"{(len(numbers) - 1) / (finished[numbers[-1]][0].time_s - finished[numbers[0]][0].time_s):.0f} jobs/s")


SCENARIOS = {
    "ledger": ledger,
    "frozen-leader": frozen_leader,
    "take-over": take_over,
    "long-job": long_job,
    "broadcast": broadcast,
    "idle-broadcast": idle_broadcast,
    "one-key": one_key,
}


def main(programs: str, scenario: str, client: str) -> None:
    if scenario not in SCENARIOS:
        sys.exit(f"there is no scenario {scenario!r}; the scenarios are {', '.join(SCENARIOS)}")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    seed, directory = os.environ.get("LEASEMQ_TEST_SEED", "1"), Path(tempfile.mkdtemp(prefix="leasemq-classic-"))
    print(f"{scenario} with {client} and seed {seed} in {directory}", flush=True)
    with ExitStack() as stack:
        services = Services(directory, Path(programs).resolve(), stack, client)
        services.start_all()
        SCENARIOS[scenario](services, random.Random(seed))
    shutil.rmtree(directory)


if __name__ == "__main__":
    main(*sys.argv[1:])
