"""Evaluates alert rules on a sequence of scrapes with `promtool test rules`, whose time starts at 0."""

import json
import re
import subprocess
import tempfile
from collections.abc import Sequence
from itertools import groupby
from pathlib import Path

from lab.shell import ROOT

RULES = ROOT / "lock-service/deploy/prometheus/alerts.yaml"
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


def firing(
    scrapes: Sequence[Samples], interval: int, spans: Sequence[range], rules: Path = RULES, labels: Sequence[str] = ()
) -> list[set[str]]:
    """Returns the alerts that fire at any time in each span of scrapes.

    Each is its name without the prefix `Palisade`, followed by the values of those `labels` that it has.
    """
    used = set(re.findall(r"\w+", rules.read_text()))
    names = sorted(name for name in set[str]().union(*scrapes) if metric_of(name) in used)
    # promtool prints only results that it does not expect. So expect nothing, and make no result empty.
    query = 'group without (alertstate) (count_over_time(ALERTS{{alertstate="firing"}}[{}s])) or vector(0)'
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
    return [{describe(alert, labels) for alert in re.findall(r"{([^{}]+)}", it)} for it in results]


def describe(alert: str, labels: Sequence[str]) -> str:
    values = dict(re.findall(r'(\w+)="(.*?)"', alert))
    return " ".join(values[it] for it in ["alertname", *labels] if it in values).removeprefix("Palisade")
