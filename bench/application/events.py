"""A second load: batches of small events with order keys, which the nodes store as blocks.

The jobs of the shop have unique keys, so they are never packed.
"""

import json
import threading
from concurrent.futures import ThreadPoolExecutor

from checks import expect
from deployment import EVENT_LEDGER, NODES, Deployment, Failure, request

BATCH = 12
BATCH_EVERY_S = 2
KEYS = 4
# The worker fails the first attempt of the first event of a batch, and rejects the second event.
FATES = ["fail", "reject", *(BATCH - 2) * ["pass"]]


class Events:
    """Sends events with the new version's command, and checks them against the worker's ledger."""

    def __init__(self, deployment: Deployment) -> None:
        self._deployment, self._stopped = deployment, threading.Event()
        self._confirmed = 0
        self._most_in_blocks = 0  # on one node, since its start
        self._thread = ThreadPoolExecutor(1)
        self._sending = self._thread.submit(self._send)

    def stop(self) -> None:
        self._stopped.set()
        self._thread.shutdown()

    def _send(self) -> None:
        path = self._deployment.directory / "events.jsonl"
        while not self._stopped.wait(BATCH_EVERY_S):
            batch = [(self._confirmed + i, fate) for i, fate in enumerate(FATES)]
            lines = [{"key": str(n), "order_key": f"customer-{n % KEYS}", "body": _body(n, fate)} for n, fate in batch]
            path.write_text("".join(json.dumps(line) + "\n" for line in lines))
            self._deployment.ask("send", "--topic=events", "--format=jsonl", f"--file={path}")
            self._confirmed += BATCH
            if self._most_in_blocks < BATCH:
                self._most_in_blocks = max(self._most_in_blocks, *map(self._count_stored_in_blocks, NODES))

    def _count_stored_in_blocks(self, node: str) -> int:
        for line in request(self._deployment.http[node], "/metrics")[1].splitlines():
            if line.startswith("leasemq_messages_stored_in_blocks_total "):
                return int(line.split()[1])
        return 0

    def check(self) -> dict[str, int]:
        """Checks that every confirmed event is done or dead, and returns the counts for the summary."""
        deployment = self._deployment
        self.stop()
        self._sending.result()
        if self._most_in_blocks < BATCH:
            raise Failure(f"the run has not tested blocks: a node has stored {self._most_in_blocks} events in them")
        deployment.wait_until("no job is open", lambda: not any(row["open"] for row in deployment.ask("group", "list")))
        fates = {n: FATES[n % BATCH] for n in range(self._confirmed)}
        done = set((deployment.directory / EVENT_LEDGER).read_text().splitlines())
        wanted = {f"{n} {_body(n, fate)}" for n, fate in fates.items() if fate != "reject"}
        expect("events that are missing or damaged", done ^ wanted, set())
        dead = sorted(int(letter["key"]) for letter in deployment.ask("dlq", "list", "--group=events", "--all"))
        expect("dead events", dead, [n for n, fate in fates.items() if fate == "reject"])
        return {"events": len(fates), "retried events": len(fates) // BATCH, "dead events": len(dead)}


def _body(number: int, fate: str) -> str:
    return json.dumps({"event": number, "fate": fate, "note": "the parcel has left the warehouse"})
