"""Each alert fires on its fault, and is silent on what looks similar.

The series are synthetic. test_real_nodes.py checks that real nodes export them, and records real outages.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from itertools import accumulate

import pytest
from lab.shell import ROOT
from promtool import DAY, HOUR, MINUTE, RULES, Samples, firing, series
from scrapes import STARTED, UPTIME

# Values are constants, or functions of the time in seconds.
State = dict[str, float | Callable[[int], float]]
HTTP_EXPIRY, PEER_EXPIRY = "palisade_certificate_expiry_timestamp_seconds", "raft_certificate_expiry_timestamp_seconds"
DUE = 'palisade_job_due_timestamp_seconds{lock="report"}'
BACKUP_DUE = 'palisade_job_due_timestamp_seconds{lock="palisade/backup"}'
MAY_FAIL = "palisade_verdict_may_fail"
HEALTHY: State = {
    "palisade_verdict_from_leader": 1,
    "palisade_verdict_can_grant": 1,
    "palisade_auth_file_hash": 7,
    "palisade_fencing_tokens_ahead_seconds": 0,
    "palisade_table_memory_limit_bytes": 100,
    "raft_free_space_floor_bytes": 100,
    "raft_has_quorum": 1,
    HTTP_EXPIRY: 365 * DAY,
    PEER_EXPIRY: 365 * DAY,
    STARTED: 0,
}


def cluster(everywhere: State | None = None, *, members: str = "abc", down: str = "", **states: str) -> State:
    """`states` has the unhealthy members. Scrapes of the targets in `down` fail, as do those of unreachable members."""
    node = HEALTHY | {"raft_voters": len(members), MAY_FAIL: max(0, (len(members) - 1) // 2 - len(states))}
    node |= {f'palisade_verdict_member{{peer="{it}",state="{states.get(it, "working")}"}}': 1 for it in members}
    state: State = {}
    for target in members + down:
        is_up = target not in down and states.get(target) != "unreachable"
        state |= {series("up", target, job): is_up for job in ("palisade", "palisade-schedules")}
        if is_up:
            state |= {series(name, target): value for name, value in (node | (everywhere or {})).items()}
    return state


def on_c(name: str, value: float | Callable[[int], float]) -> State:
    return cluster() | {series(name, "c"): value}


def finding(topic: str) -> State:
    return {f'palisade_verdict_findings{{topic="{topic}"}}': 1}


def play(*phases: tuple[int, State], interval: int = MINUTE, ever: bool = False, by: Sequence[str] = ()) -> list[str]:
    """Plays each state for its minutes. Returns the alerts at the end of each phase, or with `ever`, during it."""
    lengths = [minutes * MINUTE // interval for minutes, _ in phases]
    scrapes: list[Samples] = []
    for length, (_, state) in zip(lengths, phases, strict=True):
        for _ in range(length):
            now = len(scrapes) * interval
            scrapes.append({name: value(now) if callable(value) else value for name, value in state.items()})
    ends = accumulate(lengths)
    spans = [range(end - (length if ever else 1), end) for length, end in zip(lengths, ends, strict=True)]
    return [" ".join(sorted(alerts)) for alerts in firing(scrapes, interval, spans, labels=by)]


NO_SCHEDULES: State = {series("up", it, "palisade-schedules"): 0 for it in "abc"}
CLONE = cluster(finding("clone")) | {series('palisade_rejected_clone{peer="a",source="192.0.2.9"}', "c"): 1}
# For each alert: a fault, and a similar state in which it is silent.
ALERTS: Mapping[str, tuple[State, State]] = {
    "ClientCertificateExpires": (on_c(HTTP_EXPIRY, 13 * DAY), on_c(HTTP_EXPIRY, 16 * DAY)),
    "PeerCertificateExpires": (on_c(PEER_EXPIRY, 13 * DAY), on_c(PEER_EXPIRY, 16 * DAY)),
    "DiskNearlyFull": (on_c("raft_free_space_bytes", 190), on_c("raft_free_space_bytes", 210)),
    "MemoryNearlyFull": (on_c("palisade_table_memory_bytes", 75), on_c("palisade_table_memory_bytes", 65)),
    "MemoryFull": (
        on_c('palisade_quota_used_ratio{quota="memory"}', 0.96),
        on_c('palisade_quota_used_ratio{quota="locks_max"}', 0.96),
    ),
    "TokensDiffer": (on_c("palisade_auth_file_hash", 8), cluster({"palisade_auth_file_hash": 8})),
    "ClockRate": (on_c(UPTIME, lambda now: now * 1.008), on_c(UPTIME, lambda now: now * 1.004)),
    "LogNotRead": (on_c("palisade_dropped_log_lines_total", float), on_c("palisade_dropped_log_lines_total", 5)),
    "Down": (cluster(down="abc"), cluster()),
    "TargetDown": (cluster(down="c"), cluster()),
    "NoQuorum": (cluster(finding("quorum")), cluster(members="a")),
    "NoGrants": (
        cluster({"palisade_verdict_can_grant": 0}),
        on_c("palisade_verdict_can_grant", 0) | {series("palisade_verdict_from_leader", "c"): 0},
    ),
    "RenewalsRefused": (
        on_c('raft_admission_refusals_total{priority="critical"}', float),
        on_c('raft_admission_refusals_total{priority="normal"}', float),
    ),
    "Overloaded": (
        on_c('palisade_refusals_total{code="overloaded"}', float),
        on_c('palisade_refusals_total{code="overloaded"}', lambda now: now // (5 * MINUTE)),
    ),
    "RestoreHold": (cluster({"palisade_restore_hold_seconds": 60}), cluster({"palisade_restore_hold_seconds": 0})),
    "NodeDiverged": (on_c("raft_diverged_members", 1), on_c("raft_diverged_members", 0)),
    "NodeCloned": (CLONE, cluster()),
    "DiskRolledBack": (on_c("raft_rolled_back_followers_total", float), on_c("raft_rolled_back_followers_total", 1)),
    "FencingTokensAhead": (
        cluster({"palisade_fencing_tokens_ahead_seconds": HOUR}),
        cluster({"palisade_fencing_tokens_ahead_seconds": MINUTE}),
    ),
    "NodeLost": (cluster(c="unreachable"), cluster(members="abcde")),
    "NodeSick": (cluster(members="abcde", c="certificate_invalid"), cluster(members="abcde")),
    "NoSpareNode": (cluster(members="ab"), cluster(members="a")),
    "StatusWarning": (cluster(finding("load")), cluster(finding("upgrade"))),
    "JobOverdue": (cluster({DUE: 0}), cluster({DUE: DAY})),
    "JobsNotWatched": (cluster() | NO_SCHEDULES, cluster() | {series("up", "c", "palisade-schedules"): 0}),
}
# BackupMissing needs a day of samples, and has tests of its own.
NAMES = [it for it in re.findall(r"- alert: Palisade(\w+)", RULES.read_text()) if it != "BackupMissing"]


@pytest.mark.parametrize("alert", NAMES)
def test_alert_fires_until_the_fault_is_fixed(alert: str) -> None:
    fault, similar = ALERTS[alert]
    # These rules look back for up to an hour.
    recovery = 62 if alert in ("DiskRolledBack", "ClockRate", "LogNotRead") else 8
    broken, fixed = play((70, fault), (recovery, similar), interval=2 * MINUTE)
    expected = {alert, "TargetDown"} if alert in ("Down", "NodeLost") else {alert}
    assert (set(broken.split()), fixed) == (expected, "")


@pytest.mark.parametrize("alert", NAMES)
def test_alert_is_silent_in_a_similar_healthy_state(alert: str) -> None:
    assert play((70, ALERTS[alert][1]), interval=2 * MINUTE, ever=True) == [""]


@pytest.mark.parametrize(
    ("state", "alerts"),
    [
        (cluster(c="certificate_invalid", down="c"), "NoSpareNode NodeSick TargetDown"),
        (cluster(finding("clone"), down="c"), "TargetDown"),
        (cluster(members="abcde", down="bc"), "TargetDown"),
        (cluster(members="a", down="bc"), "TargetDown"),
    ],
)
def test_target_that_is_down_fires_until_it_is_removed(state: State, alerts: str) -> None:
    assert play((32, state), (1, cluster(members="abd"))) == [alerts, ""]


@pytest.mark.parametrize(
    ("state", "alerts"),
    [
        (on_c(UPTIME, lambda now: now * 0.992), "ClockRate"),
        (on_c("palisade_table_memory_bytes", 99), "MemoryFull MemoryNearlyFull"),
        (on_c("palisade_history_memory_ratio", 0.9), "MemoryNearlyFull"),
        (on_c("palisade_old_run_memory_ratio", 0.9), "MemoryNearlyFull"),
        # A node that cannot reach the leader has only its own view.
        (on_c("palisade_verdict_from_leader", 0) | {series(it, "c"): 1 for it in finding("network")}, ""),
    ],
)
def test_other_causes_fire_exactly_their_alerts(state: State, alerts: str) -> None:
    assert play((30, state), interval=2 * MINUTE) == [alerts]


def test_handbook_describes_all_alerts() -> None:
    page = (ROOT / "docs/reference/metrics.md").read_text()
    assert [it for it in [*NAMES, "BackupMissing"] if f"`Palisade{it}`" not in page] == []


def test_fixed_alert_resolves_while_another_node_is_down() -> None:
    phases = (15, cluster({DUE: 0}, c="unreachable")), (1, cluster({DUE: DAY}, c="unreachable"))
    assert play(*phases) == ["JobOverdue NodeLost", "NodeLost"]


def of_other_cluster(state: State, label: str = "cluster") -> State:
    return {name.replace("{", f'{{{label}="other",'): value for name, value in state.items()}


@pytest.mark.parametrize("label", ["cluster", "namespace", "service"])
def test_clusters_may_have_different_auth_files(label: str) -> None:
    other = of_other_cluster(cluster({"palisade_auth_file_hash": 8}), label)
    assert play((90, cluster() | other), interval=10 * MINUTE) == [""]


@pytest.mark.parametrize("label", ["cluster", "namespace", "service"])
def test_healthy_cluster_hides_no_outage_of_another(label: str) -> None:
    no_quorum = cluster({"raft_has_quorum": 0, "palisade_verdict_from_leader": 0}, members="a", down="bc")
    phases = [(2, cluster() | of_other_cluster(it, label)) for it in (no_quorum, cluster(down="abc"))]
    assert play(*phases, by=[label]) == ["NoQuorum other", "Down other"]


def test_outage_of_one_cluster_hides_no_alert_of_another() -> None:
    other = of_other_cluster(cluster(down="abc"))
    fault = cluster({DUE: 0, "raft_free_space_bytes": 0})
    assert play((5, fault | other), (1, cluster() | other)) == ["DiskNearlyFull Down JobOverdue", "Down"]


@pytest.mark.parametrize("between", [cluster(), cluster(c="behind")])
def test_flapping_node_counts_as_lost(between: State) -> None:
    flapping = [(8, cluster(c="unreachable")), (2, between)] * 9
    assert play((60, cluster()), *flapping, (8, cluster()), interval=2 * MINUTE)[-2:] == ["NodeLost", ""]


ROUTINES = {
    "reboots without a pause": [
        (130, cluster()),
        *((9, cluster(None, **{node: state})) for node in "abc" for state in ("unreachable", "behind")),
        (15, cluster()),
    ],
    "a learner catches up": [(9, cluster({"raft_voters": 3, MAY_FAIL: 1}, members="abcd", d="behind"))],
    "growth from one node": [(20, cluster(members="a", down="bc")), (9, cluster(members="ab")), (5, cluster())],
    "rollout of an auth file": [(45, on_c("palisade_auth_file_hash", 8))],
}


@pytest.mark.parametrize("routine", ROUTINES)
def test_routine_is_silent(routine: str) -> None:
    assert set(play(*ROUTINES[routine], ever=True)) == {""}


def test_no_rule_looks_back_for_more_than_12_hours() -> None:
    units = {"s": 1, "m": MINUTE, "h": HOUR, "d": DAY, "w": 7 * DAY, "y": 365 * DAY}
    # A range, an offset, or both.
    for span in re.findall(r"(?:\[\d[\w:]*\]| offset \w+)+", RULES.read_text()):
        parts = re.findall(r"(\d+)(\D)", re.sub(r":\w*", "", span))
        assert sum(int(number) * units[unit] for number, unit in parts) <= 12 * HOUR, span


@pytest.mark.parametrize(
    ("backups", "alerts"),
    [
        ({STARTED: 0, BACKUP_DUE: -3 * DAY}, "BackupMissing"),
        ({STARTED: -30 * DAY}, "BackupMissing"),
        ({STARTED: -30 * DAY, BACKUP_DUE: 2 * HOUR}, ""),
    ],
)
def test_backup_alert_needs_no_history(backups: State, alerts: str) -> None:
    assert play((20, cluster(backups)), interval=2 * MINUTE, ever=True) == [alerts]


def test_first_backup_is_missed_although_all_nodes_restart_every_day() -> None:
    phases = (24 * 60, cluster()), (4 * 60, cluster({STARTED: DAY}))
    assert play(*phases, interval=HOUR) == ["", "BackupMissing"]


def test_new_cluster_has_26_hours_for_its_first_backup() -> None:
    assert play((26 * 60, cluster()), (2 * 60, cluster()), interval=HOUR, ever=True) == ["", "BackupMissing"]


def test_backup_is_missing_until_one_is_recorded_even_if_nodes_send_backups() -> None:
    sent: State = {"palisade_backup_timestamp_seconds": float}
    first, second = (cluster(sent | {BACKUP_DUE: hours * HOUR}) for hours in (30, 60))
    phases = (30 * 60, first), (2 * 60, first), (2 * 60, second)
    assert play(*phases, interval=HOUR, ever=True) == ["", "BackupMissing", ""]


def test_jump_of_the_fencing_tokens_fires_for_12_hours_even_if_one_node_does_not_see_it() -> None:
    backed_up = cluster({BACKUP_DUE: 3 * DAY})
    jumped = backed_up | {series("palisade_fencing_tokens_ahead_seconds", it): 9 * DAY for it in "bc"}
    phases = (13 * 60, backed_up), (11 * 60, jumped), (2 * 60, jumped)
    assert play(*phases, interval=HOUR) == ["", "FencingTokensAhead", ""]


def test_certificate_alert_lasts_until_the_expiry() -> None:
    state = cluster({BACKUP_DUE: 20 * DAY, HTTP_EXPIRY: 13 * DAY, PEER_EXPIRY: 13 * DAY})
    assert play((13 * 24 * 60, state), interval=6 * HOUR) == ["ClientCertificateExpires PeerCertificateExpires"]


def test_short_lived_certificate_is_silent_from_its_first_renewal_until_renewals_stop() -> None:
    backed_up: State = {series(BACKUP_DUE, "a"): 3 * DAY}
    first, second, third = (on_c(HTTP_EXPIRY, hours * HOUR) | backed_up for hours in (24, 40, 56))
    phases = (16 * 60, first), (16 * 60, second), (16 * 60, third), (5 * 60, third)
    assert play(*phases, interval=HOUR, ever=True) == ["ClientCertificateExpires", "", "", "ClientCertificateExpires"]


@pytest.mark.parametrize(("metric", "alert"), [(HTTP_EXPIRY, "Client"), (PEER_EXPIRY, "Peer")])
def test_renewal_is_remembered_for_longer_than_rules_look_back(metric: str, alert: str) -> None:
    # A certificate for five days replaces the first one at hour 2.
    first, second = (on_c(metric, it * HOUR) | {series(BACKUP_DUE, "a"): 9 * DAY} for it in (40, 122))
    phases = (2 * 60, first), (95 * 60, second), (3 * 60, second)
    expires = f"{alert}CertificateExpires"
    assert play(*phases, interval=HOUR, ever=True) == [expires, "", expires]


def test_renewed_certificate_for_a_month_fires_14_days_before_its_expiry() -> None:
    first, second = (on_c(HTTP_EXPIRY, it * DAY) | {series(BACKUP_DUE, "a"): 30 * DAY} for it in (20, 31))
    phases = (24 * 60, first), (15 * 24 * 60, second), (2 * 24 * 60, second)
    assert play(*phases, interval=6 * HOUR, ever=True) == ["", "", "ClientCertificateExpires"]


def due(**seconds: int) -> State:
    """The due times of the jobs with these names."""
    return {f'palisade_job_due_timestamp_seconds{{lock="{lock}"}}': it for lock, it in seconds.items()}


def test_each_job_follows_its_own_schedule() -> None:
    # The job `weekdays` succeeds on Friday at hour 1, and on Monday at hour 73.
    lasting = due(monthly=31 * DAY, dead=25 * HOUR) | {BACKUP_DUE: 9 * DAY}
    phases = [
        (1, due(weekdays=2 * HOUR, retired=25 * HOUR)),
        (25, due(weekdays=74 * HOUR, retired=25 * HOUR)),
        (4, due(weekdays=74 * HOUR, retired=25 * HOUR)),
        (43, due(weekdays=74 * HOUR)),
        (25, due(weekdays=98 * HOUR)),
    ]
    states = [(hours * 60, cluster(lasting | jobs)) for hours, jobs in phases]
    alerts = play(*states, interval=HOUR, ever=True, by=["lock"])
    assert alerts == ["", "", "JobOverdue dead JobOverdue retired", "JobOverdue dead", "JobOverdue dead"]


def test_stale_nodes_neither_raise_nor_hide_an_overdue_job() -> None:
    # `succeeded` has just run, and `dead` got a shorter schedule before it died.
    nodes = {
        "fresh": due(succeeded=DAY, dead=1),
        "a moment behind": due(succeeded=1),
        "cut off": due(retired=1, dead=DAY) | {"raft_has_quorum": 0},
        "stuck": due(retired=1) | {"raft_apply_stall_seconds": 60},
    }
    state = cluster() | {series(name, node): value for node, it in nodes.items() for name, value in it.items()}
    assert play((5, state), by=["lock"]) == ["JobOverdue dead"]


def test_lost_run_of_a_job_for_every_five_minutes_fires_before_the_next_run() -> None:
    # These are the default due times of `--schedule`. The run of `lost` at minute 5 is lost, and that at minute 10
    # succeeds immediately. Each run of `slow` takes three minutes.
    phases = [(8, due(lost=450, slow=450)), (1, due(lost=450, slow=750)), (1, due(lost=450, slow=750))]
    phases += [(3, due(lost=1050, slow=750)), (3, due(lost=1050, slow=1050))]
    alerts = play(*((minutes, cluster(jobs)) for minutes, jobs in phases), interval=15, ever=True, by=["lock"])
    assert alerts == ["", "JobOverdue lost", "JobOverdue lost", "", ""]


def test_hourly_job_that_fails_every_other_time_fires_each_time() -> None:
    phases = [(118, 115), (2, 115), (58, 235), (60, 235)]
    alerts = play(*((minutes, cluster({DUE: due_minute * MINUTE})) for minutes, due_minute in phases))
    assert alerts == ["JobOverdue", "JobOverdue", "", "JobOverdue"]


def test_missing_scrape_job_for_schedules_fires() -> None:
    state = {name: value for name, value in cluster().items() if "palisade-schedules" not in name}
    assert play((6, state | of_other_cluster(cluster()))) == ["JobsNotWatched"]
