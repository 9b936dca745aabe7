"""The structure of the package."""

from __future__ import annotations

import ast
import graphlib
import importlib.util
import unittest
from collections.abc import Iterator
from pathlib import Path

SOURCES = Path(__file__).parents[1] / "src"


def module_of(file: Path) -> str:
    return ".".join(file.relative_to(SOURCES).with_suffix("").parts).removesuffix(".__init__")


def imports_of(file: Path) -> Iterator[str]:
    """Also those in functions, and those that are only for type checkers."""
    package = ".".join(file.parent.relative_to(SOURCES).parts)
    for node in ast.walk(ast.parse(file.read_text())):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield (module := importlib.util.resolve_name("." * node.level + (node.module or ""), package))
            yield from (f"{module}.{alias.name}" for alias in node.names)


class Modules(unittest.TestCase):
    def test_no_modules_import_each_other_in_a_circle(self) -> None:
        imports = {module_of(file): set(imports_of(file)) for file in SOURCES.rglob("*.py*") if file.suffix != ".pyc"}
        self.assertIn("palisade._lease", imports["palisade._lock"])
        graphlib.TopologicalSorter(imports).prepare()


if __name__ == "__main__":
    unittest.main()
