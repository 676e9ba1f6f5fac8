"""The commands of each side, which run in a copy of `apps`.

An application has the functions `send(ms)`, `bulk(count, ms)` and `call()`. Its driver takes a JSON list of
`[function, arguments, repeats]`, and prints a line for each with the seconds of every repeat.
"""

import sys
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]


@dataclass(frozen=True)
class Side:
    driver: list[str]
    worker: list[str]
    tree: Path | None = ROOT
    """The checkout with our libraries, or None for a peer on Redis."""


def python(app: str, worker: str, tree: Path | None = ROOT) -> Side:
    return Side([sys.executable, "drive.py", app], [sys.executable, "-m", *worker.split()], tree)


def node(app: str, worker: str, tree: Path | None = ROOT) -> Side:
    return Side(["node", "drive.mjs", f"./{app}"], ["node", *worker.split()], tree)


SIDES = {
    "python": python("laneway_app", "laneway work laneway_app"),
    "async": python("async_app", "laneway work async_app"),
    "processes": python("laneway_app", "laneway work laneway_app --processes 8"),
    "django": python("django_app", "django laneway_work --settings django_settings"),
    "node": node("laneway_app.mjs", "node_modules/laneway/dist/bin.js laneway_app.mjs"),
    "rust": Side(["./first_job"], ["./first_job"]),
    "dramatiq": python("dramatiq_app", "dramatiq dramatiq_app --processes 1 --threads 8", tree=None),
    "taskiq": python(
        "taskiq_app",
        "taskiq worker taskiq_app:broker --workers 1 --max-async-tasks 8 --max-threadpool-threads 8",
        tree=None,
    ),
    "bullmq": node("bullmq_app.mjs", "bullmq_app.mjs work", tree=None),
}
PEERS = {"python": ["dramatiq", "taskiq"], "node": ["bullmq"]}
