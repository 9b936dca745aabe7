"""Changes a small Rust library, and tests which changes check-interfaces refuses. `make test-internals` runs it."""

from __future__ import annotations

import io
import os
import shutil
import subprocess
import tempfile
import unittest
from contextlib import redirect_stderr, redirect_stdout
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import ModuleType
from typing import Any

checker: Any = ModuleType("checker")
checker.__file__ = str(Path(__file__).with_name("check-interfaces"))
SourceFileLoader("checker", checker.__file__).exec_module(checker)

RELEASED = """
#![no_std]
mod private {
    pub struct Point { pub x: u8, pub y: u8 }
    pub struct Id(pub u8);
    pub struct Marker;
}
pub use private::*;
mod other { pub enum Colour { Red, Green } }
pub use other::Colour;
pub mod open {
    #[non_exhaustive] pub struct Report { pub size: u8 }
    #[non_exhaustive] pub enum Error { Late { ms: u8 }, Code(u16), Lost }
    pub struct Handle { pub name: u8, secret: u8 }
}
pub trait Machine { fn apply(&self); fn skip(&self) {} }
"""

# The old text, the new text, and a part of the message.
REFUSED = [
    ("pub y: u8", "pub y: u8, pub z: u8", "struct sample::Point {x, y}` has changed"),
    ("pub y: u8", "pub y: u8, z: u8", "struct sample::Point {x, y}` has changed"),
    ("pub y: u8", "pub y: u8, #[doc(hidden)] pub z: u8", "struct sample::Point {x, y}` has changed"),
    ("Id(pub u8)", "Id(pub u8, u8)", "struct sample::Id {0}` has changed"),
    ("Marker;", "Marker { pub x: u8 }", "struct sample::Marker {}` has changed"),
    ("Green", "Green, Blue", "enum sample::Colour {Green, Red}` has changed"),
    ("Green", "Green, #[doc(hidden)] Blue", "enum sample::Colour {Green, Red}` has changed"),
    ("ms: u8", "ms: u8, node: u8", "variant sample::open::Error::Late {ms}` has changed"),
    ("Code(u16)", "Code(u16, u8)", "variant sample::open::Error::Code {0}` has changed"),
    ("Lost", "Lost { node: u8 }", "variant sample::open::Error::Lost {}` has changed"),
    ("pub struct Point", "#[non_exhaustive] pub struct Point", "struct sample::Point {x, y}` has changed"),
    ("pub enum Colour", "#[non_exhaustive] pub enum Colour", "enum sample::Colour {Green, Red}` has changed"),
    ("Late", "#[non_exhaustive] Late", "variant sample::open::Error::Late {ms}` has changed"),
    ("fn apply", "fn stop(&self); fn apply", "Machine.stop (required)` is required now"),
    ("fn apply", "type Command; fn apply", "Machine.Command (required)` is required now"),
    ("fn apply", "const LIMIT: u8; fn apply", "Machine.LIMIT (required)` is required now"),
    ("skip(&self) {}", "skip(&self);", "Machine.skip (required)` is required now"),
]
ACCEPTED = [
    ("pub x: u8, pub y: u8", "pub y: u8, pub x: u8"),
    ("pub size: u8", "pub size: u8, pub age: u8"),
    ("secret: u8", "secret: u8, pub age: u8"),
    ("Lost", "Lost, Full { bytes: u8 }"),
    ("fn apply", "const LIMIT: u8 = 0; fn stop(&self) {} fn apply"),
    ("apply(&self);", "apply(&self) {}"),
    ("pub trait", "pub trait Clock { fn now(&self); } pub trait"),
    ("pub trait", "pub struct New { pub x: u8 } pub trait"),
]


class RustChanges(unittest.TestCase):
    def setUp(self) -> None:
        self.folder = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.folder)
        checker.list_file = lambda name: self.folder / name
        self.released = self.list_library(RELEASED)

    def list_library(self, source: str) -> set[str]:
        command = ["rustdoc", "-", "--crate-name=sample", "-Zunstable-options", "--output-format=json"]
        variables = {**os.environ, "RUSTC_BOOTSTRAP": "1"}
        subprocess.run(command, input=source, text=True, cwd=self.folder, env=variables, check=True, timeout=600)
        return set(checker.list_shapes(self.folder / "doc/sample.json", checker.REQUIRED))

    def check_change(self, old: str, new: str) -> tuple[list[bool], str]:
        """Whether the check and `make interfaces` pass, and their complaints."""
        self.assertEqual(RELEASED.count(old), 1)
        checker.list_file("rust").write_text("\n".join(self.released))
        found = self.list_library(RELEASED.replace(old, new))
        with redirect_stderr(io.StringIO()) as complaints, redirect_stdout(io.StringIO()):
            passes = [checker.check("rust", found, write) for write in (False, True)]
        return passes, complaints.getvalue()

    def test_check_refuses_what_breaks_programs(self) -> None:
        for old, new, message in REFUSED:
            with self.subTest(new):
                passes, complaints = self.check_change(old, new)
                self.assertEqual(passes, [False, False])
                self.assertIn(message, complaints)

    def test_check_accepts_what_breaks_no_program(self) -> None:
        for old, new in ACCEPTED:
            with self.subTest(new):
                self.assertEqual(self.check_change(old, new), ([True, True], ""))

    def test_new_name_is_listed_only_at_a_release(self) -> None:
        file = checker.list_file("rust")
        file.write_text("\n".join(self.released))
        found = self.list_library(RELEASED + "pub struct New;")
        for write, expected in ((False, self.released), (True, found)):
            with redirect_stdout(io.StringIO()):
                self.assertTrue(checker.check("rust", found, write))
            self.assertEqual(set(file.read_text().splitlines()), expected)

    def test_release_does_not_hide_a_break(self) -> None:
        self.check_change("Green", "Green, Blue")
        self.assertEqual(set(checker.list_file("rust").read_text().splitlines()), self.released)

    def test_api_items_count_only_if_the_client_leads_to_them(self) -> None:
        for_users = {
            "pub fn lock_client::Client::status(&self) -> lock_api::Status",
            "pub lock_api::Status::leader: lock_api::NodeId",
            "impl core::fmt::Display for lock_api::NodeId",
            "pub use lock_client::Owner",
            "pub struct lock_api::Owner(_)",
            "pub struct raft_core::Config",
        }
        for_the_server = {"pub struct lock_api::Vote", "pub lock_api::Vote::node: lock_api::NodeId"}
        self.assertEqual(checker.without_server_items(for_users | for_the_server), for_users)


if __name__ == "__main__":
    unittest.main()
