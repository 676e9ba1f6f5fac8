"""Generated values for property tests. Every run gets the same ones."""

from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st

EDGES = [0, -0.0, 1.0, 0.1, 5e-324, 1e16, 1.2345678901234567e19, 1e21, 1e23, 1.7976931348623157e308]
EDGES += [2**53 - 1, 2**53 + 1, -(2**63) - 1, 2**64, 10**40 + 1]
EDGES += ["", "\0", "\u2028", "\uffff", "\U0001f600", '"\\', "2030-01-02T03:04:05.000Z", "null"]
EDGES += [None, [], {}, {"__proto__": {"a": 1}, "n": 2**64}, {"toJSON": 1, "data": {"2": 0, "1": 0}}]


def examples(count):
    return settings(
        max_examples=count,
        derandomize=True,
        deadline=None,
        suppress_health_check=list(HealthCheck),
        phases=[Phase.generate, Phase.shrink],
    )


def json_values():
    numbers = st.integers() | st.floats(allow_nan=False, allow_infinity=False)
    return st.recursive(
        st.booleans() | numbers | st.text(max_size=10) | st.sampled_from(EDGES),
        lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner, max_size=3),
        max_leaves=6,
    )


def sample(strategy, count):
    """The edge cases and about `count` more, for a test that sends them together."""
    values = list(EDGES)
    examples(count)(given(strategy)(lambda value: values.append(value)))()
    return values


def strictly(value):
    """For a comparison in which `True` differs from 1. JSON has one type of number, so 1.0 does not."""
    if isinstance(value, list):
        return [strictly(each) for each in value]
    if isinstance(value, dict):
        return {key: strictly(each) for key, each in value.items()}
    return ("bool", value) if isinstance(value, bool) else value
