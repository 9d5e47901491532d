"""The record of a cell: the operator's steps, the probes, the writes and `status`, in the order of time."""

import time
from pathlib import Path


class Journal:
    def __init__(self) -> None:
        self.began = time.monotonic()
        self.entries: list[tuple[float, str]] = []

    def note(self, text: str, at: float | None = None) -> None:
        self.entries.append((at or time.monotonic(), text.rstrip().replace("\n", "\n" + " " * 12)))

    def save(self, path: Path) -> None:
        path.write_text("".join(f"{at - self.began:7.2f} {text}\n" for at, text in sorted(self.entries)))
