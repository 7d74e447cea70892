"""A support agent that calls a model in a loop, and waits for a person before it refunds an order.

Each call of the model and of a tool is a step, so neither a crash nor three days of waiting repeats a paid call.
"""

from dataclasses import dataclass
from functools import partial
from typing import Literal

import leasemq
from leasemq import step

app = leasemq.App()

MAX_TURNS = 20


@dataclass
class Action:
    tool: Literal["look_up", "refund", "answer"]
    argument: str


@dataclass
class Approval:
    by: str
    granted: bool = True


def ask_model(transcript: list[str]) -> Action:
    """Chooses the next action by fixed rules, so that the example needs no account. Call your model here."""
    print(f"the model reads: {transcript[-1]}", flush=True)
    order = transcript[0].split()[-1]
    if len(transcript) == 1:
        return Action("look_up", order)
    if "arrived broken" in transcript[-1]:
        return Action("refund", order)
    return Action("answer", f"About order {order}: {transcript[-1]}.")


def ask_carrier(order: str) -> str:
    return f"order {order} arrived broken"


def ask_billing(order: str) -> str:
    return f"order {order} is paid"


def look_up(turn: int, order: str) -> str:
    """Asks all services at the same time. The model also learns which of them have failed their last try."""
    tools = {"carrier": ask_carrier, "billing": ask_billing}
    try:
        facts = step.parallel({name: partial(step.run, f"{name} {turn}", tool, order) for name, tool in tools.items()})
    except step.Failed as failed:
        facts = failed.results | {name: f"{name} is unavailable" for name in failed.failures}
    return ", ".join(facts.values())


def request_approval(order: str) -> None:
    print(f"may order {order} be refunded? Signal 'approval {order}' to job {leasemq.current_job().id}", flush=True)


def refund(order: str) -> str:
    # A step can run twice if its worker dies, so the payment provider gets a key that is the same in every attempt.
    print(f"refunding order {order} with the idempotency key {step.key()}", flush=True)
    return "the refund is on its way"


def refund_if_approved(order: str) -> str:
    step.run(f"request {order}", request_approval, order)
    approval = step.wait(f"approval {order}", Approval, timeout="3d")  # frees the worker
    if approval is None:
        return "nobody has approved the refund in time"
    if not approval.granted:
        return f"{approval.by} has declined the refund"
    return step.run(f"refund {order}", refund, order)


@app.task(steps=True, retries=5)
def answer(question: str) -> str:
    transcript = [question]  # a resumed job builds it again from the saved values
    for turn in range(MAX_TURNS):
        action = step.run(f"model {turn}", ask_model, transcript)
        if action.tool == "answer":
            return action.argument
        if action.tool == "look_up":
            transcript.append(look_up(turn, action.argument))
        else:
            transcript.append(refund_if_approved(action.argument))
    raise leasemq.Reject(f"the model has no answer after {MAX_TURNS} turns")
