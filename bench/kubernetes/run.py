"""Runs the named scenarios, or all of them, one after the other. .ci/kubernetes starts it inside the test cluster."""

import subprocess
import sys
import time

import changes
import chart
import faults
from kube import Failure, add_volumes

SCENARIOS = {
    scenario.__name__: scenario
    for scenario in (
        *(faults.single, faults.cluster, faults.upgrade, faults.mistake, faults.machine),
        *(faults.rollouts, faults.kills),
        *(chart.secure, chart.scale, chart.page),
        *(changes.default, changes.history, changes.rollback, changes.renders, changes.previous, changes.login),
    )
}


def main(names: list[str]) -> int:
    if unknown := set(names) - set(SCENARIOS):
        print(f"there is no scenario {unknown.pop()}; the scenarios are {', '.join(SCENARIOS)}", file=sys.stderr)
        return 2
    failed = []
    for name in names or SCENARIOS:
        print(f"== {name}: {SCENARIOS[name].__doc__}")
        began = time.monotonic()
        add_volumes()
        try:
            SCENARIOS[name]()
            print(f"ok    {name}  {time.monotonic() - began:.0f} s")
        except (Failure, subprocess.TimeoutExpired) as failure:
            print(f"FAIL  {name}: {failure}")
            failed.append(name)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
