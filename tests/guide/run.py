#!/usr/bin/env python3
"""Follows pages of the guide as a reader does: `run.py BINARY [PAGE...]`.

A block of YAML that begins with `# NAME` is saved under that name, and a proxy runs with it. Each line of an `sh` block must succeed,
unless it has a comment. That is the beginning of its output, with … for any text, and the line is repeated until that is so.
A `text output` block must appear in the output of the line before it, apart from spacing, measured values, times and request IDs.
A block of Python or JavaScript that begins with its file name in a comment is saved under that name.
Each page has namespaces of its own, so its ports are free and its processes end with it.
"""

import argparse
import os
import re
import shlex
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PAGES = ["getting-started", "web-application", "failures", "access", "production", "monitoring", "troubleshooting", "load-testing"]
PAGES += ["blue-green", "zones"]
ISOLATED = ["unshare", "--map-root-user", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
# What differs from run to run: timestamps, request IDs, and durations and rates.
VARYING = re.compile(r"…|\d{4}-\d\d-\d\dT[\d:.]+Z|\b[0-9A-Z]{26}\b|\b\d[\d.]* ?(?:ms|s|%|requests?/s)(?!\w)")
PRELUDE = r"""
set -e
ip link set lo up
save() {
    printf %s "$2" >"$1"
    if [ -e "$1.log" ]; then bellwether reload -c "$1"; else bellwether run -c "$1" >"$1.log" 2>&1 & fi
    bellwether wait -c "$1" --timeout 60s || { cat "$1.log"; exit 1; }
}
expect() {
    local deadline=$((SECONDS + 40))
    until eval "$1" >.output 2>&1; head -n 20 .output; [[ $(tr -s '[:space:]' ' ' <.output | sed 's/^ //') == $2* ]]; do
        echo "not as expected: $2"
        [ $SECONDS -lt $deadline ] || exit 1
        sleep 1
    done
}
"""


def sample_pattern(sample: str) -> str:
    """The shell pattern for output that contains the sample."""
    literals = VARYING.split(" ".join(sample.split()))
    return "*" + "*".join(re.sub(r"[][*?\\()]", r"\\\g<0>", literal) for literal in literals)


def steps(page: str) -> list[str]:
    text = (ROOT / f"docs/{page}.md").read_text()
    found = steps("getting-started")[:1] if "the first `services.yaml`" in text else []
    command = ""
    for language, kind, block in re.findall(r"^```(\w+) ?([^\n]*)\n(.*?)^```", text, re.DOTALL | re.MULTILINE):
        if language == "yaml" and (name := re.match(r"# (\S+\.yaml)\n", block)):
            found.append(shlex.join(["save", name[1], block]))
        elif language in ("python", "js") and (name := re.match(r"(?:#|//) (\S+\.(?:py|js))\n", block)):
            found.append(f"printf %s {shlex.quote(block)} >{shlex.quote(name[1])}")
        elif language == "sh":
            for line in block.splitlines():
                command, _, comment = line.partition("  # ")
                found.append(shlex.join(["echo", "$", line]))
                found.append(shlex.join(["expect", command, comment.replace("…", "*")]) if comment else command)
        elif (language, kind) == ("text", "output"):
            found.append(shlex.join(["expect", command, sample_pattern(block)]))
    assert any(step.startswith("expect ") for step in found), f"{page} shows no output"
    return found


def follow(page: str, binary: Path) -> subprocess.CompletedProcess[str]:
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "bellwether").symlink_to(binary)
        return subprocess.run(
            [*ISOLATED, "bash", "-c", "\n".join([PRELUDE, *steps(page)])],
            cwd=folder,
            env={"PATH": f"{folder}:{os.environ['PATH']}:/usr/sbin:{ROOT}/target/k6/bin", "HOME": folder},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=600,
            check=False,
        )


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("pages", nargs="*", default=PAGES)
    parser.add_argument("--verbose", action="store_true", help="also print what the pages that pass have shown")
    arguments = parser.parse_args()
    if not arguments.binary.is_file():
        parser.error(f"{arguments.binary} does not exist; build it with `cargo build`")
    if subprocess.call([*ISOLATED, "ip", "link", "set", "lo", "up"]):
        return subprocess.call([ROOT / "ci/left-out.sh", "the pages of the guide: they need `ip` and user namespaces"])
    with ThreadPoolExecutor() as pool:
        results = list(pool.map(lambda page: follow(page, arguments.binary.resolve()), arguments.pages))
    for page, result in zip(arguments.pages, results, strict=True):
        if result.returncode or arguments.verbose:
            print(result.stdout)
        print(f"docs/{page}.md: {'FAILED' if result.returncode else 'ok'}")
    return int(any(result.returncode for result in results))


if __name__ == "__main__":
    sys.exit(main())
