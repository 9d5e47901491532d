"""The lines of `driver.py`, for programs that do one thing at a time."""

import os
import sys
from collections.abc import Callable

TABLE = os.environ["TABLE"]
LINGER = int(os.environ["LINGER_MS"]) / 1000


def failure(error: Exception) -> str:
    return " ".join(f"error {type(error).__name__} {error}".split())


def serve(**verbs: Callable[[str], str | None]) -> None:
    for line in sys.stdin:
        number, verb, argument = line.split()
        try:
            answer = verbs[verb](argument) or "ok"
        except Exception as error:  # noqa: BLE001 -- the harness judges it
            answer = failure(error)
        print(number, answer, flush=True)
