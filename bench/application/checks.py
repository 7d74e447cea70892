"""Compares what the customers have ordered with the shop's database and with the cluster."""

import json
from collections import Counter, defaultdict
from functools import partial
from typing import Any

import psycopg
from customers import Order
from deployment import EVENT_WORKER, GO_WORKERS, NODES, PYTHON_WORKERS, RELAYS, Deployment, Failure, request

ACTIONS = ["confirm", "reserve", "charge", "ship"]


def expect(what: str, actual: object, expected: object) -> None:
    if actual != expected:
        raise Failure(f"{what}: got {actual}, expected {expected}")


class Checks:
    """Each method raises Failure if it finds a loss, a duplicate or a hang."""

    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment

    def _select(self, query: str, *parameters: object) -> list[Any]:
        with psycopg.connect(self._deployment.database_url) as connection:
            return list(connection.execute(query, parameters))

    def count_outbox_rows(self) -> int:
        return int(self._select("SELECT count(*) FROM leasemq_outbox")[0][0])

    def awaits_approval(self, order: Order) -> bool:
        """Reports whether the order's checkout has reached the step that waits for the customer."""
        jobs = self._select("""SELECT job FROM shop_effect WHERE action = 'reserve' AND "order" = %s""", order.id)
        if not jobs:
            return False
        suspended = self._deployment.ask("group", "suspended", "tasks", "--step=approved")
        return jobs[0][0] in [job["id"] for job in suspended]

    def await_workers(self, workers: list[str]) -> None:
        """Waits until each worker has run another job, because the others would hide one that hangs."""
        [(newest,)] = self._select("SELECT coalesce(max(id), 0) FROM shop_effect")
        query = "SELECT 1 FROM shop_effect WHERE id > %s AND worker = %s LIMIT 1"
        for worker in workers:
            self._deployment.wait_until(f"{worker} runs a job", partial(self._select, query, newest, worker))

    def find_unshipped(self, orders: list[Order]) -> list[Order]:
        shipped = {order for (order,) in self._select("""SELECT "order" FROM shop_effect WHERE action = 'ship'""")}
        return [order for order in orders if not order.sold_out and order.id not in shipped]

    def check_orders(self, orders: list[Order]) -> dict[str, int]:
        """Checks the effects and the result of each order, and returns the counts for the summary."""
        committed = {order.id: order for order in orders if not order.sold_out}
        stored = {order for (order,) in self._select("SELECT id FROM shop_order")}
        expect("orders that are missing or were not rolled back", stored ^ committed.keys(), set())

        jobs: dict[tuple[int, str], set[str]] = defaultdict(set)
        runs: Counter[str] = Counter()
        for order_id, action, job in self._select('SELECT "order", action, job FROM shop_effect'):
            if order_id not in committed:
                raise Failure(f"order {order_id} was rolled back, but job {job} has run its action {action}")
            jobs[order_id, action].add(job)
            runs[action] += 1

        for order in committed.values():
            for action in ACTIONS:
                if len(found := jobs[order.id, action]) != 1:
                    raise Failure(f"{len(found)} jobs have run the action {action} of order {order.id}: {found}")
            expect(f"the job that has shipped order {order.id}", jobs[order.id, "ship"], jobs[order.id, "reserve"])
            self._check_result(order, *jobs[order.id, "ship"], *jobs[order.id, "charge"])
        counts = {"committed orders": len(committed), "rolled-back orders": len(orders) - len(committed)}
        return counts | {f"repeated attempts to {action}": runs[action] - len(committed) for action in ACTIONS}

    def _check_result(self, order: Order, checkout: str, payment: str) -> None:
        addr = self._deployment.api[NODES[order.id % len(NODES)]]
        status, body = 0, ""

        def has_ended() -> bool:
            nonlocal status, body
            status, body = request(addr, f"/v1/topics/tasks/messages/{checkout}/result?wait=5s")
            return status not in (0, 202, 503)

        self._deployment.wait_until(f"job {checkout} has ended", has_ended)
        taxed = [cents + cents // 5 for cents in order.prices]
        expected = {"order": order.id, "taxed": taxed, "payment": payment, "approver": order.approver}
        expect(f"the result of job {checkout}", json.loads(body) if status == 200 else (status, body), expected)

    def check_leftovers(self, orders: list[Order]) -> None:
        """Checks that every job is done, and that the topics have no job beyond those of the orders."""
        deployment, committed = self._deployment, [order for order in orders if not order.sold_out]
        deployment.wait_until("the outbox is empty", lambda: self.count_outbox_rows() == 0)
        deployment.wait_until("no job is open", lambda: not any(row["open"] for row in deployment.ask("group", "list")))
        sent = {"tasks": 2 * len(committed), "payments": sum(len(order.prices) + 1 for order in committed)}
        for name, count in sent.items():
            group = deployment.ask("group", "show", name)
            expect(f"dead jobs of the group {name}", group["dead_letters"], 0)
            expect(f"jobs in the topic {name}", sum(queue["end"] for queue in group["cursors"]), count)

    def check_nodes(self) -> None:
        """Shuts everything down, and checks the data of each node."""
        deployment = self._deployment
        expect("diverged nodes", [node for node in deployment.ask("cluster", "list") if node["diverged"]], [])
        for name in [*PYTHON_WORKERS, *GO_WORKERS, EVENT_WORKER, *RELAYS, *NODES]:
            deployment.shut_down(name)
        for node in NODES:
            deployment.run(deployment.programs / "leasemq", "log", "verify", f"--data={node}")
