"""Checks that `palisade status`, the console's data, the metrics and the alerts have the same verdict."""

import json
import re

from lab.node import Json, Node
from lab.shell import retry
from scrapes import Monitor

ALERTS = ("NoQuorum", "NoGrants", "NodeLost", "NodeSick", "NoSpareNode", "StatusWarning")
NOT_SICK = {"working", "unreachable", "diverged"}
NO_WARNINGS = {"quorum", "election", "locks", "sick", "grants", "upgrade"}


def state_of(member: Json) -> str:
    if member["diverged"]:
        return "diverged"
    return str(member.get("sickness", "working")) if member["reachable"] else "unreachable"


def read_response(text: str) -> Json:
    assert text, "there is no response"
    cluster = json.loads(text)
    verdict = cluster["verdict"]
    # Only `status` tests a commit.
    findings = [(it["topic"], it["members"]) for it in verdict["findings"] if it["topic"] != "commits"]
    return {
        "can_grant": verdict["can_grant"],
        "may_fail": verdict["may_fail"],
        "findings": findings,
        "topics": {topic for topic, _ in findings},
        "states": {it["name"]: state_of(it) for it in cluster["members"]},
        "stops": [it["may_stop"] for it in verdict["stops"]],
    }


def read_metrics(text: str) -> Json:
    values = dict(re.findall(r"^(\w+) (\S+)$", text, re.MULTILINE))
    may_fail = values["palisade_verdict_may_fail"]
    spare_voters = may_fail if values["raft_is_leader"] == "1" else "NaN"
    assert values["raft_spare_voters"] == spare_voters, f"raft_spare_voters is not {spare_voters}"
    return {
        "can_grant": values["palisade_verdict_can_grant"] == "1",
        "may_fail": int(may_fail),
        "topics": set(re.findall(r'palisade_verdict_findings{topic="(\w+)"}', text)) - {"commits"},
        "states": dict(re.findall(r'palisade_verdict_member{peer="(\w+)",state="(\w+)"}', text)),
    }


def expected_alerts(verdict: Json) -> set[str]:
    states = verdict["states"]
    lost = [name for name, state in states.items() if state == "unreachable"]
    alerts = {f"StatusWarning {topic}" for topic in verdict["topics"] - NO_WARNINGS}
    alerts |= {f"NodeSick {name} {state}" for name, state in states.items() if state not in NOT_SICK}
    if not verdict["can_grant"]:
        alerts.add("NoQuorum" if verdict["topics"] & {"quorum", "election"} else "NoGrants")
    if 2 * len(lost) < len(states):
        alerts |= {f"NodeLost {name}" for name in lost}
    if verdict["may_fail"] == 0 and not lost and len(states) > 1:
        alerts.add("NoSpareNode")
    return alerts


def wait_for_one_verdict(monitor: Monitor, *nodes: Node) -> None:
    """Waits until all these nodes report the same verdict in all three ways, and exactly its alerts fire."""

    def check() -> None:
        views: dict[str, Json] = {}
        for node in nodes:
            status = monitor.cluster.execute(f"palisade status --json --endpoints {node.url}")
            views[f"status of {node.name}"] = read_response(status.stdout)
            views[f"console of {node.name}"] = read_response(node.get("/v1/cluster"))
            views[f"metrics of {node.name}"] = read_metrics(node.get("/metrics"))
        verdict = views[f"status of {nodes[0].name}"]
        for name, view in views.items():
            assert verdict | view == verdict, f"{name}: {view}, but expected {verdict}"
        alerts = {it for it in monitor.alerts() if it.startswith(ALERTS)}
        assert alerts == expected_alerts(verdict), f"{alerts} fire for {verdict}"

    retry(check)
