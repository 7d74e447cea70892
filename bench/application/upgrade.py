"""The upgrade under load, in the order that the manual advises: first the nodes, and then their clients."""

import random
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from checks import Checks
from customers import EARLY_ORDERS, Customers
from deployment import EVENT_WORKER, GO_WORKERS, NODES, PYTHON_WORKERS, RELAYS, Deployment
from faults import report

OUTBOX_ROWS = 20


@contextmanager
def down_for_upgrade(deployment: Deployment, *names: str) -> Iterator[None]:
    """Shuts these processes down, and afterwards starts them with the new version."""
    report(f"upgrade of {' and '.join(names)}; the leader is {deployment.find_leader()}")
    for name in names:
        deployment.shut_down(name)
    yield
    deployment.outdated.difference_update(names)
    for name in names:
        deployment.start(name)


def upgrade(deployment: Deployment, customers: Customers, rng: random.Random, pause_s: float) -> dict[str, int]:
    """Upgrades every process, and returns the counts of what the new version has taken over."""
    checks, workers = Checks(deployment), PYTHON_WORKERS + GO_WORKERS
    deployment.wait_until("the early orders are placed", lambda: len(customers.orders) >= EARLY_ORDERS)
    early = [order for order in customers.orders[:EARLY_ORDERS] if not order.sold_out]
    for order in early:
        deployment.wait_until(f"order {order.id} awaits its approval", partial(checks.awaits_approval, order))

    for name in rng.sample(NODES, len(NODES)) + rng.sample(workers, len(workers)) + [EVENT_WORKER]:
        checks.await_workers(workers)
        with down_for_upgrade(deployment, name):
            customers.raise_failure()
        deployment.await_nodes()
        time.sleep(pause_s)

    with down_for_upgrade(deployment, *RELAYS):
        deployment.wait_until("the outbox has a backlog", lambda: checks.count_outbox_rows() >= OUTBOX_ROWS)
        rows = checks.count_outbox_rows()

    with customers.paused():
        report("upgrade of web")
        deployment.kill("web")  # Django's development server has no graceful shutdown
        deployment.outdated.remove("web")
        deployment.start("web")
        deployment.await_web()

    customers.upgraded.set()
    return {
        "orders before the end of the upgrade": sum(not order.sold_out for order in customers.orders),
        "checkouts that were suspended throughout the upgrade": len(early),
        "outbox rows that the old version has left": rows,
    }
