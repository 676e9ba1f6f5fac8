"""Named jobs: their declarations, calls and handles, and the worker that runs them."""

# Pickles of releases up to 0.9 name these classes in this module.
from .._limits import KeyLimits, Limits, Rate

__all__ = ["KeyLimits", "Limits", "Rate"]
