"""Runs a shop on three nodes through an upgrade and random faults, and checks that every order is handled once.

Django views write orders through the outbox. A checkout with steps calls Go children, sleeps, and gets a signal over
HTTP. Every process starts on version 0.12, and is upgraded under load. Then nodes, relays and workers are killed, and
disks turn slow, with one faulty node at a time. The load continues until every kind of fault has occurred.
Beside the orders, batches of events are stored as blocks. Some of their members are retried, and some are dead.

.ci/application builds the programs and runs this script. It needs Linux.
"""

import argparse
import random
import shutil
import signal
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from checks import Checks, expect
from customers import Customers
from deployment import GO_WORKERS, INITDB, PATIENCE_S, PYTHON_WORKERS, Deployment
from events import Events
from faults import Faults, report
from upgrade import upgrade

OVERTIME_S = 600


def run(deployment: Deployment, stack: ExitStack, seconds: int, seed: int) -> dict[str, int]:
    """Returns the counts for the summary, or raises Failure."""
    rng = random.Random(seed)
    faults, checks = Faults(deployment, rng), Checks(deployment)
    deployment.start_all()
    customers = Customers(deployment, random.Random(rng.random()))
    stack.callback(customers.close)
    events = Events(deployment)
    stack.callback(events.stop)
    end = time.monotonic() + seconds

    taken_over = upgrade(deployment, customers, rng, pause_s=seconds / 50)
    upgraded = time.monotonic()

    while time.monotonic() < end + (OVERTIME_S if faults.find_missing() else 0):
        faults.run_round()
        deployment.await_nodes()
        checks.await_workers(PYTHON_WORKERS + GO_WORKERS)
        customers.raise_failure()
        # A later fault could hide a hang, because it moves the lead or ends a session.
        overdue = [
            order for order in customers.orders if max(order.approve_at, upgraded) + PATIENCE_S < time.monotonic()
        ]
        expect("orders that hang", [order.id for order in checks.find_unshipped(overdue)], [])

    expect("faults that have not occurred", faults.find_missing(), [])

    def all_are_shipped() -> bool:
        customers.raise_failure()
        return not checks.find_unshipped(customers.orders)

    report("end of the load")
    customers.stop_ordering()
    deployment.wait_until("all orders are shipped", all_are_shipped)
    counts = checks.check_orders(customers.orders) | events.check()
    checks.check_leftovers(customers.orders)
    checks.check_nodes()
    return counts | taken_over | faults.counts


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", type=Path, help="the directory with the programs; old/ has the old version")
    parser.add_argument("--seconds", type=int, default=900, help="the duration of the load (default: 900)")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 53), help="chooses the orders and faults")
    args = parser.parse_args()
    if not INITDB:
        print("SKIPPED: the application, which needs PostgreSQL")
        return
    report(f"seed {args.seed}")
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    directory = Path(tempfile.mkdtemp(prefix="leasemq-application-"))
    try:
        with ExitStack() as stack:
            counts = run(Deployment(directory, args.programs.resolve(), stack), stack, args.seconds, args.seed)
    except BaseException:
        print(f"The run with the seed {args.seed} has failed. Its logs and data are in {directory}.", file=sys.stderr)
        raise
    shutil.rmtree(directory)
    for name, count in counts.items():
        print(f"{count:6}  {name}")


if __name__ == "__main__":
    main()
