"""Runs generated Lua scripts in Palisade and in a real Redis. `PALISADE_SEED` and `PALISADE_CASES` choose them."""

import json
import os
from collections import Counter

from beside_redis import Beside, Error, Nil, beside, node  # noqa: F401
from cluster import Cluster, eventually, seeded_random
from lua_scripts import ARGUMENTS, KEYS, Script

UNSUPPORTED_SYNTAX = "supports only a part of Lua"
UNSUPPORTED = ["is not supported", "not in its KEYS"]
# What can be refused in a script that uses only supported parts of Lua, depending on its values.
UNSUPPORTED_VALUES = [
    "cannot be released and taken",
    "as an integer is not",
    "not UTF-8 is not",
    "`tostring` of a (table|function) is not",
    "`pairs` of a status or an error is not",
    "a hexadecimal number with",
]


def compare(beside: Beside, script: Script) -> str:  # noqa: F811
    """Returns how the script has ended."""
    words = ["EVAL", script.text, len(KEYS), *KEYS, *ARGUMENTS]
    ours = beside.ask_palisade(*words)
    is_error = isinstance(ours, Error)
    if is_error and beside.is_refusal(ours, [UNSUPPORTED_SYNTAX]):
        if not script.is_supported:
            return "refused"
        beside.compare(ours, beside.connections()[1].call("SCRIPT", "LOAD", script.text))
        return "bad syntax"
    if is_error and beside.is_refusal(ours, UNSUPPORTED_VALUES + ([] if script.is_supported else UNSUPPORTED)):
        return "refused"
    beside.compare(ours, beside.connections()[1].call(*words))
    return "same error" if is_error else "same"


def test_scripts_do_as_in_redis_or_are_refused(beside: Beside) -> None:  # noqa: F811
    chance, count = seeded_random(), int(os.environ.get("PALISADE_CASES", "2000"))
    ends: Counter[str] = Counter()
    for _ in range(count):
        beside.history.clear()
        script = Script(chance)
        ends[compare(beside, script)] += 1
        # Redis did not get a refused script, so this also shows that such a script changes nothing.
        if script.uses_keys or "'del'" in script.text:
            beside.compare_keys(KEYS)
    print(dict(ends))
    assert ends["same"] > 0.6 * count
    assert ends["refused"] < 0.12 * count
    assert ends["same error"] and ends["bad syntax"] and ends["refused"]


def test_redis_log_writes_a_few_short_lines(beside: Beside, node: Cluster) -> None:  # noqa: F811
    script = "for i = 1, 200 do redis.log(redis.LOG_WARNING, i, ARGV[1]) end"
    assert beside.run("EVAL", script, 0, 'a\n{"level":"ERROR"}\x1b[2J' + "x" * 1000) == Nil("$")

    def texts() -> list[str]:
        whole_lines = node.log(0).read_text().split("\n")[:-1]
        return [line for line in whole_lines if "redis.log" in line]

    eventually("the messages are in the log", lambda: len(texts()) >= 60)
    assert len(texts()) == 60
    for line in texts():
        assert json.loads(line)["level"] == "INFO"
        assert r"a\\n{" in line and r"\\u{1b}[2J" in line and len(line) < 1000
