"""Writes new figures into docs/performance.md. passages.md has each passage with figures, as a template."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from string import Formatter

PASSAGES = Path(__file__).with_name("passages.md").read_text().strip().split("\n\n")


def find(passage: str, page: str) -> re.Match[str]:
    pattern = ""
    for text, name, _, _ in Formatter().parse(passage):
        # A placeholder stands for all rows of a table, or for a part of one line.
        pattern += re.escape(text) + ("" if not name else r"\|.*(?:\n\|.*)*" if name.endswith("_rows") else ".+?")
    if not (found := re.search(f"(?m)^{pattern}$", page)):
        raise SystemExit(f"the page no longer has this passage of passages.md:\n{passage}")
    return found


def fill(page: str, figures: Mapping[str, object]) -> str:
    for passage in PASSAGES:
        found = find(passage, page)
        page = page[: found.start()] + passage.format_map(figures) + page[found.end() :]
    return page
