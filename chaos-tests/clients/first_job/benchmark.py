"""Measures a named job with a result beside other job queues. docs/benchmarks.md has the method."""

import argparse
import shutil
import signal
import sys
from dataclasses import replace
from pathlib import Path
from statistics import median

from measure import Figures, Options, measure
from sides import PEERS, SIDES

Results = dict[str, list[Figures]]


def program(name: str) -> Path:
    if not (path := shutil.which(name)):
        raise argparse.ArgumentTypeError(f"cannot find the program {name}")
    return Path(path).absolute()


def positive(text: str) -> int:
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def parse_options() -> Options:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    sides = [name for ours, peers in PEERS.items() for name in (ours, *peers)]
    add = parser.add_argument
    add("binary", type=program, help="the broker")
    add("--sides", nargs="+", choices=SIDES, default=sides, metavar="SIDE", help=", ".join(SIDES))
    add("--baseline", type=Path, metavar="TREE", help="also run our sides with this checkout's libraries")
    add("--rounds", type=positive, default=3, help="how often each side runs")
    add("--jobs", type=positive, default=2000, help="the empty jobs to send in bulk")
    add("--nodes", type=positive, default=1, help="the size of Laneway's cluster")
    add("--sync-ms", type=positive, help="a delay for each sync of both brokers")
    add("--redis-fsync", choices=["always", "everysec"], default="always", help="Redis's appendfsync")
    add("--redis-server", type=program, default="redis-server", help="the peers' broker")
    options = parser.parse_args(namespace=Options())
    # Python would import an installed library instead.
    if options.baseline and not (options.baseline / "crates/clients/python/src").is_dir():
        parser.error(f"{options.baseline} is not a checkout of Laneway")
    return options


def ratio(row: str, ours: list[Figures], rivals: list[list[Figures]]) -> str:
    """Compares with the best rival of each round, because the machine's speed drifts between rounds."""
    power = 1 if row.endswith("a second") else -1
    ratios = [
        min((figures[row] / other[row]) ** power for other in others)
        for figures, *others in zip(ours, *rivals, strict=True)
    ]
    return f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def print_table(results: Results, ours: str, rivals: list[str]) -> None:
    names = [ours, *rivals]
    header = ["", *names, "Ratio (range)"] if rivals else ["", ours]
    lines = [header, ["---"] * len(header)]
    for row in results[ours][0]:
        medians = [median(figures[row] for figures in results[name]) for name in names]
        cells = [f"{float(f'{value:.3g}'):,g}" for value in medians]
        if rivals:
            cells.append(ratio(row, results[ours], [results[name] for name in rivals]))
        lines.append([row, *cells])
    print("".join(f"| {' | '.join(line)} |\n" for line in lines))


def print_tables(results: Results) -> None:
    shown = set()
    for name in results:
        for candidates in (PEERS.get(name, []), [f"{name}, baseline"]):
            if rivals := [rival for rival in candidates if rival in results]:
                print_table(results, name, rivals)
                shown.update([name, *rivals])
    for name in results:
        if name not in shown:
            print_table(results, name, [])


def main() -> None:
    options = parse_options()
    # An exception stops the servers and workers.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sides = {}
    for name in options.sides:
        sides[name] = SIDES[name]
        if options.baseline and SIDES[name].tree:
            sides[f"{name}, baseline"] = replace(SIDES[name], tree=options.baseline.resolve())
    results: Results = {name: [] for name in sides}
    for number in range(1, options.rounds + 1):
        for name, side in sides.items():
            print(f"round {number}: {name}", file=sys.stderr)
            results[name].append(measure(side, options))
    print_tables(results)


if __name__ == "__main__":
    main()
