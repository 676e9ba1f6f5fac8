"""Runs the examples in the docstrings."""

import re
import textwrap
from pathlib import Path

import laneway
import laneway.testing


def test_examples_run(laneway_url, short_polls):
    sources = "".join(path.read_text() for path in sorted(Path(laneway.__file__).parent.rglob("*.py")))
    examples = re.findall(r"```python\n(.*?)```", sources, re.DOTALL)
    assert len(examples) >= 10
    for example in examples:
        with laneway.Client(laneway_url) as client:
            exec(textwrap.dedent(example), {"__name__": __name__, "laneway": laneway, "client": client})
