"""DBOS on PostgreSQL. It runs a workflow in the thread that calls it, which spares it the polling of a queue."""

import os

from dbos import DBOS
from record import CONCURRENT_JOBS, STEPS_PER_JOB, echo

url = os.environ["BENCH_POSTGRES"]
DBOS(config={"name": "bench", "system_database_url": url, "sys_db_pool_size": CONCURRENT_JOBS, "log_level": "ERROR"})
same = DBOS.step()(echo)


def many_steps() -> int:
    return sum(int(same(i)) for i in range(STEPS_PER_JOB))


run_steps = DBOS.workflow()(many_steps)
DBOS.launch()
