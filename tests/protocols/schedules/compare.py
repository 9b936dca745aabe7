"""Starts `palisade lock --schedule` at generated moments, and compares its runs with cronsim's. `run` starts this."""

from __future__ import annotations

import heapq
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import takewhile
from random import Random
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

MINUTE, HOUR, DAY = 60, 3600, 86400
USUAL_ZONES = ["Europe/Berlin", "America/New_York"]
# Lord Howe moves its clocks by half an hour. Havana and Santiago move them at midnight, and Nuuk just before.
ZONES = [*USUAL_ZONES, "Australia/Lord_Howe", "America/Havana", "America/Santiago", "America/Nuuk"]
MONTHS = "jan feb mar apr may jun jul aug sep oct nov dec".split()
WEEKDAYS = "sun mon tue wed thu fri sat".split()
# As in crontab(5). cronsim does not know these words.
WORDS = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}


@dataclass
class Case:
    schedule: str
    zone: ZoneInfo
    # Where the zone is given: "--time-zone", "CRON_TZ" or "TZ".
    zone_source: str
    # Like all times here, in seconds since 1970.
    start: int


def generate_moment(random: Random, zone: ZoneInfo) -> int:
    """A change of the zone's clocks, or sometimes the end of a month. Zone files have rules, not lists, after 2037."""
    year = random.randint(2026, 2045)
    if random.random() < 0.25:
        return int(datetime(year, random.randint(1, 12), 1, tzinfo=zone).timestamp())
    moment = int(datetime(year, random.choice([1, 7]), 1, tzinfo=UTC).timestamp())
    offset = datetime.fromtimestamp(moment, zone).utcoffset()
    for step in (DAY, 30 * MINUTE):
        while datetime.fromtimestamp(moment + step, zone).utcoffset() == offset:
            moment += step
    return moment + 30 * MINUTE


def generate_field(random: Random, near: int, low: int, high: int, names: list[str], stars: float) -> str:
    """A field that often has the value `near`. `stars` is the share of fields that are a plain star."""

    def spell(value: int) -> str:
        has_name = value - low < len(names) and random.random() < 0.4
        return random.choice([str.lower, str.upper, str.title])(names[value - low]) if has_name else str(value)

    def item(value: int) -> str:
        span = f"{spell(random.randint(low, value))}-{spell(random.randint(value, high))}"
        return random.choice([spell(value), f"{value:02}", span, f"{span}/{random.randint(1, 7)}"])

    if random.random() < stars:
        return "*"
    step, other = f"*/{random.choice([1, 2, 2, 3, 5, 7, 15])}", item(random.randint(low, high))
    return random.choice([item(near)] * 4 + [step, f"{other},{item(near)}", f"{step},{other}", f"{other},{step}"])


def generate_case(random: Random) -> Case:
    zone = ZoneInfo(random.choice(ZONES))
    moment = generate_moment(random, zone)
    distance = random.randrange(-90, 90, random.choice([1, 30])) * MINUTE
    # This sum ignores the change, so it can be a time that the clocks skip.
    near = datetime.fromtimestamp(moment - 1, zone) + timedelta(seconds=1 + distance)
    fields = [
        generate_field(random, near.minute, 0, 59, [], stars=0.05),
        generate_field(random, near.hour, 0, 23, [], stars=0.15),
        generate_field(random, near.day, 1, 31, [], stars=0.5),
        generate_field(random, near.month, 1, 12, MONTHS, stars=0.7),
        generate_field(random, near.isoweekday() % random.choice([7, 8]), 0, 7, WEEKDAYS, stars=0.5),
    ]
    schedule = random.choice(list(WORDS)) if random.random() < 0.08 else " ".join(fields)
    start = random.choice([moment, moment + distance, moment + random.randint(-180, 180) * MINUTE])
    start += random.choice([-31, -30, -13, -12, -7, -6, 0, 1, 29, random.randint(-DAY, DAY)])
    return Case(schedule, zone, random.choice(["--time-zone", "CRON_TZ", "TZ"]), start)


def scheduled_times(case: Case, begin: float, reverse: bool = False) -> Iterator[float]:
    schedule = WORDS.get(case.schedule, case.schedule)
    local = datetime.fromtimestamp(begin, case.zone)
    is_fixed = not any(field.startswith("*") for field in schedule.split()[:2])
    if is_fixed or case.zone.key in USUAL_ZONES:
        return (time.timestamp() for time in CronSim(schedule, local, reverse))

    # In the other zones, cronsim misses or invents times of jobs that follow the real clock, and Debian's cron does
    # not. So it only lists what the clock must show, and the zone tells when that happens: never, once or twice.
    def occurrences(fold: int) -> Iterator[float]:
        listed = CronSim(schedule, local.replace(tzinfo=None), reverse)
        for shown in takewhile(lambda it: abs(it.year - local.year) <= 50, listed):
            time = shown.replace(tzinfo=case.zone, fold=fold).timestamp()
            if datetime.fromtimestamp(time, case.zone).replace(tzinfo=None) == shown:
                yield time

    return heapq.merge(occurrences(0), occurrences(1), reverse=reverse)


def ask_cronsim(case: Case) -> list[str]:
    """The run, its time and the next one. It is empty if the schedule has no times."""
    # cronsim is not exact if it begins in a repeated hour. So go back further, and come forward from there.
    try:
        times = [next(scheduled_times(case, case.start - 3 * DAY, reverse=True))]
    except (CronSimError, StopIteration):
        return []
    for time in scheduled_times(case, times[0] - 3 * HOUR):
        if time > times[-1]:
            times.append(time)
        if len(times) > 2 and times[-2] > case.start:
            break
    latest, coming, later = times[-3:]
    is_early = coming - case.start <= min(30, (coming - latest) / 10)
    run, following = (coming, later) if is_early else (latest, coming)
    return [f"{datetime.fromtimestamp(run, UTC):%Y-%m-%dT%H:%MZ}", show(run, case), show(following, case)]


def ask_palisade(case: Case, lock: str, palisade: str, url: str, faketime: str) -> list[str]:
    """The same as `ask_cronsim`, or else an error."""
    plain = {"PATH": os.environ["PATH"], "PALISADE_ENDPOINTS": url}
    # The date stands still, so a slow machine gets the same results.
    clock = {"LD_PRELOAD": faketime, "FAKETIME_FMT": "%s", "FAKETIME": str(case.start), "DONT_FAKE_MONOTONIC": "1"}
    variables = {**plain, **clock, "TZ": "Asia/Kathmandu"}
    command = [palisade, "lock", lock, "--schedule", case.schedule]
    if case.zone_source == "--time-zone":
        command += ["--time-zone", case.zone.key]
        variables["CRON_TZ"] = "Asia/Tokyo"
    else:
        variables[case.zone_source] = case.zone.key
    command += ["--", "printenv", "PALISADE_RUN"]
    job = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=60)
    if job.returncode != 0:
        return [] if job.returncode == 2 else [f"status {job.returncode}: {job.stderr.strip()}"]
    answer = subprocess.run([palisade, "history", lock, "--json"], env=plain, stdout=subprocess.PIPE, timeout=60)
    hold = json.loads(answer.stdout)["holds"][0]
    times = hold["scheduled_unix_ms"], hold["next_scheduled_unix_ms"]
    return [job.stdout.strip(), *(show(time / 1000, case) for time in times)]


def show(time: float, case: Case) -> str:
    return datetime.fromtimestamp(time, case.zone).isoformat()


def main(palisade: str, url: str, faketime: str) -> int:
    seed, count = int(os.environ.get("PALISADE_SEED", "1")), int(os.environ.get("PALISADE_CASES", "200"))
    print(f"PALISADE_SEED={seed}", flush=True)
    random, failures = Random(seed), 0
    for number in range(count):
        case = generate_case(random)
        expected, found = ask_cronsim(case), ask_palisade(case, f"jobs/{number}", palisade, url, faketime)
        if found != expected:
            failures += 1
            print(f"FAILED: '{case.schedule}' with {case.zone_source} {case.zone} at {show(case.start, case)}")
            print(f"  cronsim:  {expected or 'refused'}\n  palisade: {found or 'refused'}", flush=True)
    print(f"schedules: {count} cases, {failures} failed")
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
