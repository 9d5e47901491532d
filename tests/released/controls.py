#!/usr/bin/env python3
"""Shows on two tiny crates that check.py reports each kind of break, and no compatible change."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

from check import breaks, format_signatures, parse_signatures
from signatures import describe
from workspace import Workspace, document, load

LEAK = "pub fn f(a: m::Pathless) {}"
OBJECT = "pub struct Table; impl S { pub fn table() -> Table { Table } }"
WORDS = "pub trait Word {} impl Word for E {}"
# Each case is a module, as released and as changed. Its name is the second segment of the path that is reported.
BREAKING = {
    "removed_item": ("pub fn f() {}", ""),
    "removed_method": ("pub struct S; impl S { pub fn f() {} }", "pub struct S;"),
    "changed_parameter": ("pub fn f(a: u8) {}", "pub fn f(a: u16) {}"),
    "changed_result": ("pub fn f() -> Option<u8> { None }", "pub fn f() -> Option<i8> { None }"),
    "changed_field": ("pub struct S { pub a: u8 }", "pub struct S { pub a: i8 }"),
    "Pathless": ("mod m { pub struct Pathless(pub u8); }" + LEAK, "mod m { pub struct Pathless(u8); }" + LEAK),
    "namesake": ("pub struct Twin; pub fn f(a: Twin) {}", "pub struct Twin; pub fn f(a: lower::Twin) {}"),
    "new_bound": ("pub fn f<T>(a: T) {}", "pub fn f<T: Copy>(a: T) {}"),
    "grown_struct": ("pub struct S { pub a: u8 }", "pub struct S { pub a: u8, pub b: u8 }"),
    "first_private_field": ("pub struct S { pub a: u8 }", "pub struct S { pub a: u8, b: u8 }"),
    "grown_enum": ("pub enum E { A }", "pub enum E { A, B }"),
    "grown_variant": ("pub enum E { A(u8) }", "pub enum E { A(u8, u8) }"),
    "grown_trait": ("pub trait T {}", "pub trait T { fn f(&self); }"),
    "made_non_exhaustive": ("pub enum E { A }", "#[non_exhaustive] pub enum E { A }"),
    "lost_clone": ("#[derive(Clone)] pub struct S;", "pub struct S;"),
    "lost_send": ("pub struct S(u8);", "pub struct S(std::rc::Rc<u8>);"),
    "lost_const": ("pub const fn f() {}", "pub fn f() {}"),
    "grown_object": (OBJECT + "pub struct S { pub a: u8 }", OBJECT + "pub struct S { pub a: u8, pub b: u8 }"),
    "grown_words": (WORDS + "pub enum E { A }", WORDS + "pub enum E { A, B }"),
    "new_closed_struct": ("", "pub struct S { pub a: u8 }"),
    "new_closed_tuple": ("", "pub struct S(pub u8);"),
    "new_unit_struct": ("", "pub struct S;"),
    "new_type_with_one_hidden_path": ("", "#[doc(hidden)] pub mod m { pub enum E { A } } pub use m::E;"),
    "hidden_afterwards": ("pub enum E { A }", "#[doc(hidden)] pub enum E { A, B }"),
    "new_closed_enum": ("", "pub enum E { A }"),
}
MOVED = "#[derive(Clone)] pub struct Moved; impl Moved { pub fn f(&self) {} }"
COMPATIBLE = {
    "moved_and_renamed": (MOVED + "pub fn f(a: Moved) {}", "pub use lower::Renamed as Moved; pub fn f(a: Moved) {}"),
    "moved_behind_glob": ("pub fn f() {}", "mod inner { pub fn f() {} } pub use inner::*;"),
    "renamed_parameter": ("pub fn f(a: u8) {}", "pub fn f(b: u8) {}"),
    "moved_bound": ("pub fn f<T: Copy>(a: T) {}", "pub fn f<T>(a: T) where T: Copy {}"),
    "made_const": ("pub fn f() {}", "pub const fn f() {}"),
    "new_impls": ("pub struct S;", "#[derive(Clone)] pub struct S; impl S { pub fn f() {} }"),
    "grown_private_struct": ("pub struct S { a: u8 }", "pub struct S { a: u8, pub b: u8 }"),
    "grown_open_enum": ("#[non_exhaustive] pub enum E { A }", "#[non_exhaustive] pub enum E { A, B }"),
    "new_open_types": ("", "pub struct S(u8); #[non_exhaustive] pub struct T { pub a: u8 } #[non_exhaustive] pub enum E { A(u8) }"),
    "new_hidden_types": ("", "#[doc(hidden)] pub enum E { A } #[doc(hidden)] pub mod m { pub struct S; }"),
    "new_private_type": ("", "mod m { pub struct Unreachable { pub a: u8 } }"),
}


def build(version: int, lower: str) -> Workspace:
    manifest = 'package = {{ name = "{}", edition = "2024" }}\nlib.path = "lib.rs"\n'
    with tempfile.TemporaryDirectory() as folder:
        root = Path(folder)
        (root / "lower").mkdir()
        (root / "lower/Cargo.toml").write_text(manifest.format("lower"))
        (root / "lower/lib.rs").write_text(lower)
        (root / "Cargo.toml").write_text(manifest.format("upper") + 'dependencies.lower.path = "lower"\n[workspace]\n')
        (root / "lib.rs").write_text("".join(f"pub mod {name} {{ {case[version]} }}\n" for name, case in (BREAKING | COMPATIBLE).items()))
        subprocess.check_call(["cargo", "generate-lockfile", "--offline", "--quiet"], cwd=root)
        return Workspace(document(root))


class Controls(unittest.TestCase):
    def test_exactly_the_breaking_changes_are_reported(self) -> None:
        released = parse_signatures(format_signatures(describe(build(0, ""), [])))
        changed = build(1, f"#[non_exhaustive] pub struct Twin; mod private {{ {MOVED.replace('Moved', 'Renamed')} }} pub use private::Renamed;")
        self.assertEqual({message.split()[1].split("::")[1] for message in breaks(released, changed)}, set(BREAKING))

    def test_an_unknown_format_is_named(self) -> None:
        with tempfile.TemporaryDirectory() as folder:
            file = Path(folder, "crate.json")
            file.write_text('{"format_version": 1}')
            with self.assertRaisesRegex(SystemExit, "format version 1,"):
                load(file)


if __name__ == "__main__":
    os.environ.pop("CARGO_TARGET_DIR", None)
    unittest.main()
