"""Compares what a server reports with what an event expects it to report."""

import dataclasses
from collections.abc import Callable
from typing import Any

#: What a probe has found, by name. A server that does not respond has only `role: down`.
Facts = dict[str, Any]


@dataclasses.dataclass
class Condition:
    """An expectation other than equality. A fact that is absent never satisfies it."""

    text: str
    accepts: Callable[[Any], bool]

    def __repr__(self) -> str:
        return self.text


def other_than(*values: object) -> Condition:
    return Condition(f"other than {' and '.join(map(repr, values))}", lambda found: found not in values)


def below(limit: int) -> Condition:
    return Condition(f"below {limit}", lambda found: found < limit)


def at_least(limit: int) -> Condition:
    return Condition(f"at least {limit}", lambda found: found >= limit)


def mismatches(facts: Facts, expected: Facts) -> list[str]:
    def is_met(name: str) -> bool:
        wanted, found = expected[name], facts.get(name)
        if isinstance(wanted, Condition):
            return found is not None and wanted.accepts(found)
        return name in facts and found == wanted

    return [f"{name} is {facts.get(name)!r}, but should be {expected[name]!r}" for name in expected if not is_met(name)]
