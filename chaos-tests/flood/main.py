"""Checks that no legal request takes a node beyond its size. See docs/testing.md."""

import argparse
import resource
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path

import jobs
import routes
import scenarios
from judge import Run, Step
from node import Broker

PARTS: dict[str, Callable[[Run], None]] = {
    "regressions": scenarios.regressions,
    "empty-256": lambda run: routes.drive_all(run, 256, is_full=False),
    "full-256": lambda run: routes.drive_all(run, 256, is_full=True),
    "empty-1024": lambda run: routes.drive_all(run, 1024, is_full=False),
    "full-1024": lambda run: routes.drive_all(run, 1024, is_full=True),
    "background-256": lambda run: scenarios.background(run, 256),
    "background-1024": lambda run: scenarios.background(run, 1024),
    "lanes": scenarios.many_lanes,
    "followers": jobs.many_followers,
    "jobs-64": jobs.small_node,
}
PARTS |= {f"{name}-detected": PARTS[name] for name in PARTS if name.endswith(("regressions", "-256", "-64"))}


def main() -> int:
    parser = argparse.ArgumentParser(prog="cargo xtask flood", description=__doc__)
    parser.add_argument(
        "--binary", type=Path, required=True, help="the broker; the task builds one by default"
    )
    parser.add_argument("--part", action="append", choices=PARTS, help="may be repeated; the default is all")
    parser.add_argument("--only", default="", metavar="REGEX", help="only these routes or regressions")
    parser.add_argument(
        "--seconds", type=float, default=1, help="how long a route's callers wait (default: 1)"
    )
    parser.add_argument(
        "--lanes", type=int, default=2_000_000, help="for the part `lanes` (default: 2000000)"
    )
    args = parser.parse_args()
    if sys.platform != "linux":
        parser.error("this check reads /proc, so it needs Linux")
    if not args.binary.is_file() or args.lanes < 1000:
        parser.error("--binary must be a file, and --lanes at least 1000")
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    # An exception stops the nodes on its way out.
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    summary = ["", "| Part | Steps | Failed | Peak MiB | Threads | Seconds |", "| --- " * 6 + "|"]
    faults = []
    count = 0
    for part in args.part or PARTS:
        print(f"=== {part}", flush=True)
        broker = Broker(args.binary.resolve(), detects_limit=part.endswith("-detected"))
        run = Run(broker, args.only, args.seconds, args.lanes)
        started = time.monotonic()
        setup = Step("between steps")
        with setup.collecting():
            PARTS[part](run)
        steps = [*run.steps, setup]
        failed = [f"FAIL {part}: {step.name}: {step.faults[-1]}" for step in steps if step.faults]
        summary.append(
            f"| {part} | {len(run.steps)} | {len(failed)} | {max(step.peak_mib for step in steps)} "
            f"| {max(step.threads for step in steps)} | {time.monotonic() - started:.0f} |"
        )
        faults += failed
        count += len(run.steps)
    print("\n".join(summary + faults))
    return 1 if faults or count == 0 else 0


if __name__ == "__main__":
    sys.exit(main())
