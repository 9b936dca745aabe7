"""Evaluates alert rules on a sequence of scrapes with `promtool test rules`, whose time starts at 0."""

import json
import re
import subprocess
import tempfile
from collections.abc import Sequence
from itertools import groupby
from pathlib import Path

RULES = Path("lock-service/deploy/prometheus/alerts.yaml").resolve()
MINUTE, HOUR, DAY = 60, 3600, 86400
# The value of each series, such as `up{job="palisade",instance="a",}`, at one time.
Samples = dict[str, float]


def series(name: str, instance: str, job: str = "palisade") -> str:
    """Adds the target's labels to a series, as Prometheus does."""
    metric, _, labels = name.partition("{")
    return f'{metric}{{job="{job}",instance="{instance}",{labels or "}"}'


def metric_of(name: str) -> str:
    return name.partition("{")[0]


def encode(name: str, scrapes: Sequence[Samples]) -> str:
    runs = [(value, len(list(run)) - 1) for value, run in groupby(scrape.get(name) for scrape in scrapes)]
    return " ".join("stale" + " _" * repeats if value is None else f"{value:f}+0x{repeats}" for value, repeats in runs)


def firing(scrapes: Sequence[Samples], interval: int, spans: Sequence[range], rules: Path = RULES) -> list[set[str]]:
    """Returns the alerts that fire at any time in each span of scrapes, without their prefix `Palisade`."""
    used = set(re.findall(r"\w+", rules.read_text()))
    names = sorted(name for name in set[str]().union(*scrapes) if metric_of(name) in used)
    # promtool prints only results that it does not expect. So expect nothing, and make no result empty.
    query = 'group by (alertname) (count_over_time(ALERTS{{alertstate="firing"}}[{}s])) or vector(0)'
    queries = [{"expr": query.format(len(it) * interval - 1), "eval_time": f"{it[-1] * interval}s"} for it in spans]
    inputs = [{"series": name, "values": encode(name, scrapes)} for name in names]
    test = {"interval": f"{interval}s", "input_series": inputs, "promql_expr_test": queries}
    with tempfile.NamedTemporaryFile("w") as file:
        json.dump({"rule_files": [str(rules)], "evaluation_interval": f"{interval}s", "tests": [test]}, file)
        file.flush()
        command = ["promtool", "test", "rules", file.name]
        result = subprocess.run(command, capture_output=True, text=True, timeout=15 * MINUTE, check=False)
    output = result.stdout + result.stderr
    results = re.findall(r"got: ?(.*)", output)
    assert len(results) == len(spans), output
    return [set(re.findall(r'alertname="Palisade(\w+)"', it)) for it in results]
