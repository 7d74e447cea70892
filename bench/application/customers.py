"""The load: customers who place orders through the shop, and approve them through the HTTP API."""

import itertools
import random
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import contextmanager
from dataclasses import dataclass

from deployment import NODES, PATIENCE_S, Deployment, Failure, request

ORDERS_PER_S = 4
EARLY_ORDERS = 12
"""The first orders are approved only after the upgrade, so that their checkouts stay suspended throughout it."""


@dataclass
class Order:
    id: int
    prices: list[int]
    sold_out: bool  # the view rolls its transaction back
    open_s: float  # how long that transaction stays open
    approve_at: float  # by time.monotonic, before or after the checkout reaches its wait

    @property
    def approver(self) -> str:
        return f"customer {self.id}"


class Customers:
    """Places orders at a steady rate, however the cluster is doing."""

    def __init__(self, deployment: Deployment, rng: random.Random) -> None:
        self._deployment, self._rng = deployment, rng
        self.orders: list[Order] = []
        self.upgraded = threading.Event()
        self._placements: list[Future[None]] = []
        self._approvals: list[Future[None]] = []
        self._ordering = threading.Lock()
        self._placing, self._approving = ThreadPoolExecutor(8), ThreadPoolExecutor(32)
        self._stopped, self._closed = threading.Event(), threading.Event()
        self._arrivals = threading.Thread(target=self._arrive)
        self._arrivals.start()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Drains the web server, as a load balancer does before a restart."""
        with self._ordering:
            wait(self._placements)
            yield

    def stop_ordering(self) -> None:
        self._stopped.set()
        self._arrivals.join()
        self._placing.shutdown()

    def close(self) -> None:
        self._closed.set()
        self.upgraded.set()
        self.stop_ordering()
        self._approving.shutdown(cancel_futures=True)

    def raise_failure(self) -> None:
        """Raises the error of a request that has failed."""
        for future in self._placements + self._approvals:
            if future.done():
                future.result()

    def _arrive(self) -> None:
        rng = self._rng
        for number in itertools.count(1):
            if self._stopped.wait(rng.expovariate(ORDERS_PER_S)):
                return
            prices = [rng.randrange(100, 100_000) for _ in range(rng.randint(1, 3))]
            open_s = 2 if rng.random() < 0.1 else 0
            self.orders.append(Order(number, prices, rng.random() < 0.15, open_s, time.monotonic() + rng.uniform(0, 8)))
            with self._ordering:
                self._placements.append(self._placing.submit(self._place, self.orders[-1]))

    def _place(self, order: Order) -> None:
        if self._closed.is_set():
            return
        status, key = request(self._deployment.http["web"], f"/orders/{order.id}", vars(order), PATIENCE_S)
        if status != (409 if order.sold_out else 201):
            raise Failure(f"the shop has answered order {order.id} with {status}: {key}")
        if not order.sold_out:
            self._approvals.append(self._approving.submit(self._approve, order, key))

    def _approve(self, order: Order, key: str) -> None:
        if order.id <= EARLY_ORDERS:
            self.upgraded.wait()
        path, wait_s = f"/v1/topics/tasks/keys/{key}/signals/approved", order.approve_at - time.monotonic()
        for attempt in itertools.count(order.id):
            if self._closed.wait(wait_s):
                return
            status, answer = request(self._deployment.api[NODES[attempt % len(NODES)]], path, order.approver)
            if status in (200, 201, 410):  # the job's result shows whether this approval has arrived
                return
            # The status 404 comes while the job is still in the outbox.
            if status not in (0, 404, 429, 503, 504):
                raise Failure(f"the approval of order {order.id} was answered with {status}: {answer}")
            wait_s = 2
