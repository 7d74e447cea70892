import os
import random
import time

import leasemq
from leasemq import step

from .models import Effect

app = leasemq.App()
app.configure_tasks(concurrency=8)


@app.remote_task("payments.add_tax", topic="payments")
def add_tax(order: int, cents: int) -> int:
    raise NotImplementedError


@app.remote_task("payments.charge", topic="payments")
def charge(order: int, cents: int) -> str:
    raise NotImplementedError


def act(action: str, order: int) -> None:
    job = leasemq.current_job()
    Effect.objects.create(order=order, action=action, job=job.id, attempt=job.attempt, worker=os.environ["WORKER"])
    time.sleep(random.uniform(0, 0.2))  # lets a kill fall between the effect and its save


@app.task(retries=5)
def confirm(order: int) -> None:
    """Stands for the tasks without steps."""
    act("confirm", order)


@app.task(steps=True, retries=5)
def checkout(order: int, prices: list[int]) -> dict[str, object]:
    step.run("reserve", act, "reserve", order)
    taxed = step.gather("tax", {item: add_tax.message(order, cents) for item, cents in enumerate(prices)})
    payment = step.call("charge", charge.message(order, sum(taxed.values())))
    step.sleep("cooling-off", "2s")
    approver = step.wait("approved", str, timeout="1h")
    step.run("ship", act, "ship", order)
    return {"order": order, "taxed": [taxed[i] for i in range(len(prices))], "payment": payment, "approver": approver}
