"""Runs each scenario on Redis and on Laneway, and checks the outcomes and the manual's list of differences.

Each run has its own process and broker, so that long waits overlap. It needs `redis-server`.
"""

import argparse
import logging
import multiprocessing
import os
import re
import signal
import sys
from functools import partial
from pathlib import Path

import scenarios_faults  # noqa: F401
import scenarios_options  # noqa: F401
import scenarios_tasks  # noqa: F401
from rig import WAIT, running
from scenario import MANUAL, SCENARIOS, Site

BROKERS = ("redis", "laneway")


def run(options: argparse.Namespace, name_and_broker: tuple[str, str]) -> bool:
    name, broker = name_and_broker
    scenario = SCENARIOS[name]
    # A send or a `get` that hangs must fail its scenario, and still end the programs.
    signal.signal(signal.SIGALRM, signal.default_int_handler)
    signal.alarm(2 * WAIT)
    with running(options.logs / f"{name}-{broker}") as rig:
        logging.basicConfig(filename=rig.folder / "client.log")
        logging.captureWarnings(True)
        try:
            outcome = scenario.run(Site(rig, broker, options.binary.resolve(), options.previous.resolve()))
        except (Exception, KeyboardInterrupt) as error:
            logging.exception("the scenario has failed")
            outcome = error
        signal.alarm(0)
    if outcome != scenario.expected[broker]:
        print(f"FAILED {name} on {broker}: {outcome!r} instead of {scenario.expected[broker]!r}", flush=True)
        return False
    print(f"ok     {name} on {broker}", flush=True)
    return True


def check_manual() -> bool:
    section = MANUAL.partition("\n## Differences from Redis")[2].partition("\n#")[0]
    listed = set(re.findall(r"^\| \*\*(.+?)\*\*", section, re.M))
    shown = {scenario.difference for scenario in SCENARIOS.values() if scenario.difference}
    for difference in sorted(listed ^ shown):
        print(f"FAILED only {'celery.md' if difference in listed else 'a scenario'} has {difference!r}")
    return listed == shown


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scenarios", nargs="*", default=[""], help="only those with one of these in the name")
    parser.add_argument("--binary", type=Path, required=True, help="the program `laneway`")
    parser.add_argument("--previous", type=Path, required=True, help="`src` of the previous Python package")
    parser.add_argument("--logs", type=Path, required=True, help="a new folder")
    parser.add_argument("--broker", nargs=1, choices=BROKERS, default=BROKERS, help="only this one")
    parser.add_argument("--jobs", type=int, default=12, help="how many runs at once")
    options = parser.parse_args()
    for variable in [name for name in os.environ if name.startswith(("CELERY_", "LANEWAY_"))]:
        del os.environ[variable]
    names = [name for name in SCENARIOS if any(part in name for part in options.scenarios)]
    if not names:
        parser.error(f"the scenarios are {', '.join(SCENARIOS)}")
    runs = [(name, broker) for name in names for broker in options.broker]
    with multiprocessing.get_context("fork").Pool(options.jobs, maxtasksperchild=1) as pool:
        passed = pool.map(partial(run, options), runs, chunksize=1)
    print(f"{sum(passed)} of {len(runs)} runs had the expected outcome")
    sys.exit(not (check_manual() and all(passed)))


if __name__ == "__main__":
    main()
