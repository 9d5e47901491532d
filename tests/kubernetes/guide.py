#!/usr/bin/env python3
"""Runs the commands of docs/sidecar.md on a real node: `node.py guide.py`.

A comment after a command is the beginning of its output, with … for any text. Such a command is repeated until that is so.
"""

import os
import re
import shlex
import shutil
import sys

from control_plane import ROOT, ControlPlane, attempt, until

SECTIONS = ["A mesh in Kubernetes", "Without capture"]
#: This script runs inside that command.
LEFT_OUT = "tests/kubernetes/node.py "


def follow(line: str, variables: list[str]) -> None:
    command, _, comment = line.partition("  # ")
    shell = "bash -o pipefail -c " + shlex.quote("; ".join([*variables, f"{{ {command}; }} 2>&1"]))
    expected = ".*".join(map(re.escape, comment.split("…")))
    print("$", command.rstrip(), flush=True)
    succeeded, output = attempt(shell)

    def is_as_expected() -> bool:
        nonlocal output
        if re.match(expected, output, re.DOTALL):
            return True
        output = attempt(shell)[1]
        return False

    try:
        if comment:
            until(f"`{comment}`", is_as_expected, 90)
        elif not succeeded:
            raise RuntimeError("the command failed")
    finally:
        print(output, end="", flush=True)
    if re.match(r"\w+=", command):
        variables.append(command)


def main() -> int:
    os.chdir(ControlPlane().folder)
    shutil.copytree(ROOT / "deploy", "deploy")
    sections = dict(section.split("\n", 1) for section in (ROOT / "docs/sidecar.md").read_text().split("\n## "))
    variables: list[str] = []
    for name in SECTIONS:
        for line in re.findall(r"^    (\S.*)", sections[name], re.MULTILINE):
            if not line.startswith(LEFT_OUT):
                follow(line, variables)
    return 0


if __name__ == "__main__":
    sys.exit(main())
