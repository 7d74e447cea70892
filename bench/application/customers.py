"""The load: customers who place orders through the shop, and approve them through the HTTP API."""

import itertools
import random
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass

from deployment import NODES, PATIENCE_S, Deployment, Failure, request

ORDERS_PER_S = 4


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
        self._requests: list[Future[None]] = []
        self._placing, self._approving = ThreadPoolExecutor(8), ThreadPoolExecutor(32)
        self._stopped, self._closed = threading.Event(), threading.Event()
        self._arrivals = threading.Thread(target=self._arrive)
        self._arrivals.start()

    def stop_ordering(self) -> None:
        self._stopped.set()
        self._arrivals.join()
        self._placing.shutdown()

    def close(self) -> None:
        self._closed.set()
        self.stop_ordering()
        self._approving.shutdown(cancel_futures=True)

    def raise_failure(self) -> None:
        """Raises the error of a request that has failed."""
        for future in self._requests:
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
            self._requests.append(self._placing.submit(self._place, self.orders[-1]))

    def _place(self, order: Order) -> None:
        if self._closed.is_set():
            return
        status, key = request(self._deployment.http["web"], f"/orders/{order.id}", vars(order), PATIENCE_S)
        if status != (409 if order.sold_out else 201):
            raise Failure(f"the shop has answered order {order.id} with {status}: {key}")
        if not order.sold_out:
            self._requests.append(self._approving.submit(self._approve, order, key))

    def _approve(self, order: Order, key: str) -> None:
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
