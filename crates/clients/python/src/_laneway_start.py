"""The entry point of `laneway-kombu.start`, which does what the import line of `laneway-kombu.pth` does.

Every Python process of the environment loads this module, so it imports nothing that takes time.
"""

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from importlib.machinery import ModuleSpec


class LanewayKombuFinder:
    def find_spec(
        self, name: str, path: "Sequence[str] | None" = None, target: object = None
    ) -> "ModuleSpec | None":
        if name != "kombu.transport":
            return None
        import _laneway_kombu

        return _laneway_kombu.find_spec(name, path)


def install() -> None:
    sys.meta_path.insert(0, LanewayKombuFinder())
