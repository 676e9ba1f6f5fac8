"""Reads `largest.txt` and the server's `charges.txt`, whose first lines describe their format."""

import itertools
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
CHARGES = HERE.parents[1] / "crates/laneway-server/tests/it/flood/charges.txt"
LARGEST = HERE / "largest.txt"
FIXTURE_GROUPS = ("setup", "large", "many", "backlog")

numbers = itertools.count()


@dataclass(frozen=True)
class Line:
    name: str
    words: tuple[str, ...] = ()
    target: str = ""
    body: str = ""

    @property
    def is_fixture(self) -> bool:
        return any(word in FIXTURE_GROUPS for word in self.words)


def read(path: Path) -> list[Line]:
    lines = []
    for text in path.read_text(encoding="utf-8").splitlines():
        if text and not text.startswith("//"):
            name, words, target, body = ([column.strip() for column in text.split("|", 3)] + [""] * 3)[:4]
            lines.append(Line(name, tuple(words.split()), target, body))
    return lines


def expand(template: str, scale: float = 1) -> bytes:
    """Fills in `#` and the repetitions. `scale` applies to the counts that are marked with `~`."""
    stack: list[list[bytes]] = [[]]
    for piece in (
        template.replace("#", str(next(numbers))).replace("«", "\0«\0").replace("»", "\0»\0").split("\0")
    ):
        if piece == "«":
            stack.append([])
        elif piece == "»":
            unit, _, written = b"".join(stack.pop()).rpartition(b"*")
            count = max(1, int(int(written[1:]) * scale)) if written.startswith(b"~") else int(written)
            if b"$" in unit:
                parts = unit.split(b"$")
                repeated = b"".join([(b"%d" % at).join(parts) for at in range(count)])
            else:
                repeated = unit * count
            stack[-1].append(repeated.removesuffix(b","))
        else:
            stack[-1].append(piece.encode())
    return b"".join(stack[0])
