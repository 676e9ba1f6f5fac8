"""Times the functions of an application."""

import importlib
import json
import os
import sys
import timeit
from functools import partial

app = importlib.import_module(sys.argv[1])
for name, arguments, repeats in json.loads(sys.argv[2]):
    print(timeit.repeat(partial(getattr(app, name), *arguments), repeat=repeats, number=1), flush=True)
# The applications do not close their clients.
os._exit(0)
