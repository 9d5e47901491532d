#!/usr/bin/env python3
"""Runs the commands of a guide on a real node: `node.py guide.py [PAGE]`. See README.md.

A comment after a command is the beginning of its output, with … for any text. Such a command is repeated until that is so.
"""

import argparse
import os
import re
import shlex
import shutil
import sys
from pathlib import Path

import images
from control_plane import ROOT, ControlPlane, attempt, until
from node import CNI_BIN, CNI_CONF

SECTIONS = {"sidecar": ["A mesh in Kubernetes", "Without capture"], "mesh-without-controller": ["Setting it up"]}
#: This script runs inside that command.
LEFT_OUT = "tests/kubernetes/node.py "
CNI = "mesh.cni.enabled=true"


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
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("page", nargs="?", choices=list(SECTIONS), default="sidecar")
    page = parser.parse_args().page
    folder = ControlPlane().folder
    definitions = [file.read_text() for file in Path(os.environ["GATEWAY_API_DATA"]).glob("crd/standard/gateway.*.yaml")]
    if page == "sidecar" and not definitions:
        sys.exit("set GATEWAY_API_DATA; see tests/kubernetes/README.md")
    if page == "sidecar":
        images.load_postgres(Path(os.environ["NODE_PROGRAMS"]))
    os.chdir(folder)
    Path("standard-install.yaml").write_text("\n---\n".join(definitions))
    shutil.copytree(ROOT / "deploy", "deploy")
    sections = dict(section.split("\n", 1) for section in (ROOT / f"docs/{page}.md").read_text().split("\n## "))
    variables: list[str] = []
    for name in SECTIONS[page]:
        for line in re.findall(r"^    (\S.*)", sections[name], re.MULTILINE):
            if not line.startswith(LEFT_OUT):
                follow(line.replace(CNI, f"{CNI},mesh.cni.confDir={CNI_CONF},mesh.cni.binDir={CNI_BIN}"), variables)
    return 0


if __name__ == "__main__":
    sys.exit(main())
