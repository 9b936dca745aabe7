"""Runs `summarize` with a real make, whose targets print what cargo and pytest do."""

import os
import re
import subprocess
from pathlib import Path

import pytest

SUMMARIZE = Path(__file__).with_name("summarize")
START = "     Running tests/a.rs (target/debug/deps/a-1)\n\n"
CRASHED = f"""{START}running 2 tests
SKIPPED: no root
error: test failed, to rerun pass `--test a`

Caused by:
  process didn't exit successfully: `target/debug/deps/a-1` (signal: 6, SIGABRT: process abort signal)
"""


def binary(*results: str) -> str:
    passed, failed, ignored = (sum(it.endswith(word) for it in results) for word in ["ok", "FAILED", "ignored"])
    tests = "".join(f"test a ... {result}\n" for result in results)
    return (
        f"{START}running {len(results)} tests\n{tests}\ntest result: {'FAILED' if failed else 'ok'}. {passed} passed; "
        f"{failed} failed; {ignored} ignored; 0 measured; 7 filtered out; finished in 0.01s\n\n"
    )


def make(directory: Path, targets: dict[str, int]) -> subprocess.CompletedProcess[str]:
    """`targets` maps each target's output to its exit status."""
    rules = ""
    for number, (output, status) in enumerate(targets.items()):
        (directory / f"{number}.txt").write_text(output)
        rules += f"all: {number}\n{number}:; @cat {number}.txt; exit {status}\n"
    (directory / "Makefile").write_text(rules)
    command = [str(SUMMARIZE), "make", "--jobs=3", "--keep-going", "--output-sync"]
    return subprocess.run(command, cwd=directory, env={"PATH": os.environ["PATH"]}, capture_output=True, text=True)


@pytest.mark.parametrize(
    ("targets", "summary"),
    [
        ({binary("ok", "ok"): 0, "3 passed, 1 skipped in 61.20s (0:01:01)\n": 0}, "ok: 5 passed, 0 failed, 1 skipped"),
        ({binary("SKIPPED: no root\nok", "ok") + binary("ok"): 0}, "ok: 2 passed, 0 failed, 1 skipped"),
        ({"SKIPPED  a check: no tool\n" + binary("ok"): 0}, "ok: 1 passed, 0 failed, 1 skipped"),
        ({binary("ok", "FAILED", "FAILED"): 101}, "FAILED: 1 passed, 2 failed, 0 skipped"),
        ({"\x1b[31m1 failed\x1b[0m, 3 passed, 2 errors in 1.20s\n": 1}, "FAILED: 3 passed, 3 failed, 0 skipped"),
        ({binary("FAILED") + binary("ok", "FAILED").removeprefix(START): 101}, "FAILED: 1 passed, 1 failed, 0 skipped"),
        ({CRASHED + binary("ok", "FAILED"): 101}, "FAILED: 1 passed, 2 failed, 0 skipped"),
        ({binary("FAILED"): 101, "not a test\n": 1}, "FAILED: 0 passed, 2 failed, 0 skipped"),
    ],
)
def test_totals(tmp_path: Path, targets: dict[str, int], summary: str) -> None:
    result = make(tmp_path, targets)
    assert re.fullmatch(rf"{summary} in \d+ min \d+ s", result.stdout.splitlines()[-1])
    assert result.returncode == (2 if any(targets.values()) else 0)
    assert all(output in result.stdout for output in targets)


def test_only_binaries_that_ran_no_test_are_omitted(tmp_path: Path) -> None:
    kept = binary("ignored", "ok")
    output = make(tmp_path, {binary() + kept + binary("ignored") + START: 0}).stdout
    assert output.startswith(f"{kept}{START}\nok: 1 passed, 0 failed, 0 skipped")
    assert output.endswith("(2 more run only on request)\n")


def test_killed_command_is_a_failure() -> None:
    result = subprocess.run([SUMMARIZE, "sh", "-c", "kill -KILL $$"], capture_output=True, text=True)
    assert "FAILED: 0 passed, 1 failed" in result.stdout
    assert result.returncode == 137
