"""Runs the tasks and handlers of an App.

usage: python -m leasemq MODULE:APP [flags]
       python -m leasemq --version

  --topic NAME       run only this topic of the App; can be repeated
  --group NAME       run only this group of the App; can be repeated
  --concurrency N    run N jobs of each topic or handler at a time in each process, whatever the App states;
                     also -c. These are threads or coroutines, so use --workers for CPU-bound jobs

The other flags are those of "leasemq work". The most common ones are:

  --workers N        run N processes (default 1)
  --addr HOST:PORT   the broker; overrides the App's address and LEASEMQ_ADDR
  --until-empty      exit when no job is left
  --max-jobs N       replace a process after N jobs
  --max-memory SIZE  replace a process that uses more than SIZE, such as 8GiB
  --health :PORT     serve /readyz and /healthz for probes
  --behind-proxy     the broker is behind a proxy or load balancer, even if the worker does not notice one
"""

from __future__ import annotations

import sys

from ._errors import BinaryNotFound
from ._version import __version__
from ._worker import launch
from ._worker.launch import UsageError


def main(arguments: list[str]) -> int:
    if "-h" in arguments or "--help" in arguments:
        print(__doc__)
        return 0
    if arguments == ["--version"]:
        print("leasemq-python", __version__)
        return 0
    try:
        if not arguments or arguments[0].startswith("-"):
            raise UsageError("the first argument must name the App, as in: python -m leasemq worker:app --workers 2")
        target, *flags = arguments
        launch.run(lambda: (launch.import_app(target), []), target, flags)
    except (UsageError, BinaryNotFound) as error:
        print(f"leasemq: {error}", file=sys.stderr)
        return 2 if isinstance(error, UsageError) else 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
