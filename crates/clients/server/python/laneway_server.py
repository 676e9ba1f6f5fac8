"""The `laneway` command of the fallback wheel, which installers choose only if no wheel with a binary fits."""

import sys


def main() -> None:
    sys.exit(
        "laneway-server has no binary for this platform, so run the broker in WSL or a container"
        " with Linux and glibc 2.28 or later, and set LANEWAY_URL to its address."
    )
