"""No alert fires during a healthy month of a real cluster.

promtool would need half an hour to evaluate a month every 15 s, as prometheus.yml does. So it evaluates each
procedure at that interval, and the whole month every 30 minutes.
"""

from bisect import bisect_right
from dataclasses import dataclass
from pathlib import Path

import pytest
from month import PROCEDURES, operate
from promtool import DAY, MINUTE, RULES, Samples, firing, metric_of
from recorder import START, Deployment
from scrapes import UPTIME, since

COARSE = 30 * MINUTE


@dataclass
class Month:
    recording: dict[int, Samples]
    periods: dict[str, tuple[int, int]]

    def stretch(self, now: int, origin: int) -> Samples:
        """Returns the last scrape before `now`, with its ages advanced, and its timestamps relative to `origin`."""
        times = list(self.recording)
        recorded = times[bisect_right(times, now) - 1]
        samples = since(START.timestamp() + origin, self.recording[recorded])
        for name, value in samples.items():
            metric = metric_of(name)
            if metric == UPTIME:
                samples[name] = value + now - recorded
            elif metric == "palisade_oldest_lock_seconds" and value:
                samples[name] = now - times[0]
            elif metric == "palisade_longest_wait_seconds" and value:
                samples[name] = (now - times[0]) % DAY
        return samples

    def alerts(self, period: str, interval: int = 15, rules: Path = RULES) -> set[str]:
        start, end = self.periods[period]
        scrapes = [self.stretch(now, start) for now in range(start, end, interval)]
        return firing(scrapes, interval, [range(len(scrapes))], rules)[0]


@pytest.fixture(scope="module")
def month(tmp_path_factory: pytest.TempPathFactory) -> Month:
    with Deployment(tmp_path_factory.mktemp("month")) as site:
        site.callback(site.print_logs)
        periods = operate(site)
        periods["month"] = (min(site.recording), site.now)
        periods["neglect"] = (site.now, site.now + 2 * DAY)
        site.stop("e")
        site.record()
        return Month(site.recording, periods)


def test_no_alert_fires_in_the_month(month: Month) -> None:
    assert month.alerts("month", COARSE) == set()


@pytest.mark.parametrize("procedure", ["install", *(it.__name__ for it in PROCEDURES.values())])
def test_no_alert_fires_during_a_procedure(month: Month, procedure: str) -> None:
    assert month.alerts(procedure) == set()


def test_alerts_fire_after_a_node_and_cron_stop(month: Month) -> None:
    assert month.alerts("neglect", COARSE) == {"NodeLost", "TargetDown", "JobOverdue", "BackupMissing"}


def test_naive_rules_raise_false_alarms_on_the_recording(month: Month) -> None:
    rules = Path(__file__).with_name("naive-alerts.yaml").resolve()
    assert month.alerts("month", 8 * COARSE, rules) >= {"LongWait", "OldLock", "BackupMissing"}
    assert month.alerts("reboot", rules=rules) >= {"NodeLost"}
    assert month.alerts("upgrade", rules=rules) >= {"Elections"}
    assert month.alerts("force_release", rules=rules) >= {"LocksHeldBack"}
