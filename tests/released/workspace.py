"""The public items of a Cargo workspace, read from rustdoc's JSON, with re-exports followed across its crates."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

FORMAT_VERSIONS = [57]

Json = Any
# An item's kind and the path of its definition. Unlike rustdoc's ids, these are the same in every crate.
Key = tuple[str, str]


def tagged(value: Json) -> tuple[str, Json]:
    """The variant and content of a serialised Rust enum."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


@dataclass
class Crate:
    document: Json

    def items(self, ids: list[int | None]) -> list[Json]:
        """Leaves out private items."""
        return [item for number in ids if (item := self.document["index"].get(str(number)))]

    def key(self, number: int | None) -> Key | None:
        summary = self.document["paths"].get(str(number))
        return (summary["kind"], "::".join(summary["path"])) if summary else None


def document(root: Path) -> dict[str, Crate]:
    """Runs rustdoc on every library. The features are those of `cargo doc --workspace`, so that both share one build."""
    metadata = json.loads(subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version=1"], cwd=root))
    environment = os.environ | {
        "RUSTDOC": str(Path(__file__).resolve().with_name("rustdoc.sh")),
        "RUSTDOCFLAGS": "-Zunstable-options --output-format=json --document-hidden-items --cap-lints=allow",
    }
    command = ["cargo", "doc", "--workspace", "--no-deps", "--locked", "--lib", "--quiet"]
    if subprocess.call(command, cwd=root, env=environment) != 0:
        sys.exit("`cargo doc` failed; its errors are above")
    names = [target["name"] for package in metadata["packages"] for target in package["targets"] if "lib" in target["kind"]]
    return {name: load(Path(metadata["target_directory"], "doc", f"{name}.json")) for name in names}


def load(file: Path) -> Crate:
    content = json.loads(file.read_bytes())
    if content["format_version"] not in FORMAT_VERSIONS:
        sys.exit(
            f"{file}: rustdoc wrote format version {content['format_version']}, but this check reads {FORMAT_VERSIONS}.\n"
            "Use the Rust of `rust-version` in Cargo.toml, or add the version to FORMAT_VERSIONS in tests/released/workspace.py\n"
            "and follow the changelog of the crate rustdoc-types until controls.py and check.py pass."
        )
    # Copies of blanket implementations, such as `Into`, are most of the file, and follow from the rest.
    content["index"] = {number: item for number, item in content["index"].items() if not item["inner"].get("impl", {}).get("blanket_impl")}
    return Crate(content)


class Workspace:
    def __init__(self, crates: dict[str, Crate]) -> None:
        self.crates = crates
        self.definitions: dict[Key, tuple[Crate, Json]] = {
            key: (crate, item)
            for crate in crates.values()
            for item in crate.document["index"].values()
            if item["crate_id"] == 0 and (key := crate.key(item["id"]))
        }
        self.paths: dict[Key, set[str]] = {}
        self.documented: set[Key] = set()
        for name in crates:
            self.visit(("module", name), name, [], is_hidden=False)

    def visit(self, key: Key, path: str, parents: list[Key], is_hidden: bool) -> None:
        self.paths.setdefault(key, set()).add(path)
        if not is_hidden:
            self.documented.add(key)
        if key in self.definitions and key not in parents:
            for name, child, item in self.exports(*self.definitions[key]):
                self.visit(child, f"{path}::{name}", [*parents, key], is_hidden or "#[doc(hidden)]" in str(item["attrs"]))

    def hidden_paths(self) -> set[str]:
        """The paths of the items that can be reached only through something that is `#[doc(hidden)]`."""
        return {path for key, paths in self.paths.items() if key not in self.documented for path in paths}

    def exports(self, crate: Crate, parent: Json) -> Iterator[tuple[str, Key, Json]]:
        """What can be imported from a module or an enum, each with the item or the `use` that provides it."""
        kind, inner = tagged(parent["inner"])
        if kind not in ("module", "enum"):
            return
        for item in crate.items(inner["items" if kind == "module" else "variants"]):
            source = item["inner"].get("use", item)
            key = crate.key(source["id"])
            if key and not source.get("is_glob"):
                yield source["name"], key, item
            elif key in self.definitions:
                yield from self.exports(*self.definitions[key])
            elif private_module := crate.items([source["id"]]):
                yield from self.exports(crate, private_module[0])
            else:
                sys.exit(f"module {parent['name']}: cannot follow `pub use {source['source']}`; re-export its items by name")
