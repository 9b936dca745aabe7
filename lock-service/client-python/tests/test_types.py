"""What `mypy --strict` says about programs that use the client."""

from __future__ import annotations

import inspect
import os
import re
import subprocess
import sys
import tempfile
import textwrap
import unittest
from pathlib import Path

import palisade

CLIENT = Path(__file__).parents[1]
ROOT = CLIENT.parents[1]
# What the handbook's examples leave to the reader.
PRELUDE = """
from collections.abc import Callable
from typing import ClassVar
import pytest
import palisade
from django.db import models, transaction
from django.http import HttpRequest, HttpResponse
from palisade.testing import FakeCluster
class Report(models.Model):
    objects: ClassVar[models.Manager["Report"]]
def add_credit(customer: str, token: int) -> None: pass
def receipt(customer: str) -> HttpResponse: return HttpResponse()
def make_report(token: int) -> None: pass
def compute_report() -> str: return ""
def delete_old_files() -> None: pass
def send_bill(customer: str) -> None: pass
def render(page: int) -> None: pass
def work(token: int) -> None: pass
def work_to_do() -> bool: return True
"""


class Types(unittest.TestCase):
    def check(self, *files: Path) -> None:
        command = [sys.executable, "-m", "mypy", "--strict", "--cache-dir", Path(sys.prefix, "mypy-programs"), *files]
        done = subprocess.run(command, env={**os.environ, "MYPYPATH": str(CLIENT / "src")}, capture_output=True)
        self.assertEqual(done.returncode, 0, (done.stdout + done.stderr).decode())

    def test_each_mistake_is_caught(self) -> None:
        self.check(CLIENT / "tests/programs/mistakes.py")

    def test_examples_of_the_handbook_pass(self) -> None:
        with tempfile.TemporaryDirectory() as folder:
            for page in (ROOT / "README.md", CLIENT / "README.md", *(ROOT / "docs").rglob("*.md")):
                blocks = map(textwrap.dedent, re.findall(r"```python\n(.*?) *```", page.read_text(), re.S))
                if code := "".join(block for block in blocks if "redis." not in block):
                    bill = "" if "def bill(" in code else "async def bill(token: int) -> None: pass\n"
                    name = re.sub(r"\W", "_", str(page.relative_to(ROOT)))
                    Path(folder, f"{name}.py").write_text(PRELUDE + bill + code)
            self.assertTrue(Path(folder, "docs_reference_python_md.py").exists())
            self.check(*Path(folder).iterdir(), *(CLIENT / "examples").glob("*.py"))

    def test_each_option_has_a_type_where_it_is_passed_on(self) -> None:
        types = (CLIENT / "src/palisade/_types.pyi").read_text()
        for function in (palisade.Client.__init__, palisade.Client.lock):
            for option in inspect.signature(function).parameters.values():
                if option.kind is option.KEYWORD_ONLY:
                    self.assertIn(f"    {option.name}: {option.annotation}\n", types)


if __name__ == "__main__":
    unittest.main()
