"""Operates a cluster for a month as the handbook says: jobs and a backup every night, and each routine procedure."""

from datetime import timedelta
from pathlib import Path

import recipes
from cluster import PALISADED, PATIENCE, eventually
from promtool import DAY, HOUR, MINUTE, series
from recorder import HOSTS, START, Deployment

DAYS = 31


def install(site: Deployment) -> None:
    site.install()
    recipes.start_services(site)
    recipes.try_pages(site)
    site.run(recipes.MONTHLY)
    wait_for_standbys(site)
    site.stay(20 * MINUTE)


def wait_for_standbys(site: Deployment) -> None:
    waiters = series("palisade_waiters", "a")
    eventually("each service has a leader and a standby", lambda: site.scrape().get(waiters) == len(recipes.SERVICES))


def reboot(site: Deployment, downtime: int = 8 * MINUTE) -> None:
    """Each node is the leader when it stops, which is the worst case."""
    for node in sorted(site.members):
        site.retry(f"palisade members transfer {node}")
        site.run(f"palisade members may-stop {node} --wait 2m")
        site.stop(node)
        site.stay(downtime)
        site.boot(node)
        site.stay(15)


def upgrade(site: Deployment) -> None:
    site.binary = Path(PALISADED)
    reboot(site, downtime=30)
    site.stay(15 * MINUTE)
    site.run("palisade members finish-upgrade")


def renew_certificates(site: Deployment) -> None:
    for node in sorted(site.members):
        site.run(f"palisaded renew {node} && cp palisade-cluster/{node}.renewed/* palisade-cluster/{node}")
        site.retry(f"palisaded renew {node} --confirm")
        site.stay(2 * MINUTE)


def rotate_tokens(site: Deployment) -> None:
    for name in ("apps", "prometheus"):
        site.run(f"palisade token rotate {name} --out {name}.token")


def force_release(site: Deployment) -> None:
    site.run("palisade acquire deploy/prod --ttl 30m >/dev/null && palisade force-release deploy/prod")
    site.stay(15 * MINUTE)
    site.run("palisade force-release deploy/prod --now")


def run_slow_job(site: Deployment) -> None:
    job = "palisade lock slow --schedule '*/10 * * * *' --time-zone UTC --maximum-hold 9m --ttl 5m --"
    running = site.directory / "running"
    for _ in range(2):
        process = site.spawn(f"{job} sh -c 'touch running; while [ -e running ]; do sleep 0.1; done'")
        eventually("the job starts", running.exists)
        site.stay(7 * MINUTE)
        running.unlink()
        assert process.wait(PATIENCE) == 0
        site.stay(3 * MINUTE)
    site.run("palisade retire slow")


def grow(site: Deployment) -> None:
    """Prometheus gets one target before its node starts, and the other afterwards."""
    site.run(f"palisaded setup --add d={HOSTS['d']} e={HOSTS['e']}")
    site.targets.add("d")
    site.stay(15 * MINUTE)
    for node in "de":
        site.boot(node)
        site.members.add(node)
    site.stay(15 * MINUTE)
    site.targets.add("e")


def shrink(site: Deployment) -> None:
    for node in "bc":
        site.run(f"palisade members remove {node} --yes")
        site.nodes[node].process.wait(PATIENCE)
        del site.started[node]
        site.members.remove(node)
        site.stay(12 * MINUTE)
    site.targets -= set("bc")


PROCEDURES = {
    3: reboot,
    9: upgrade,
    12: renew_certificates,
    14: rotate_tokens,
    20: force_release,
    22: run_slow_job,
    26: grow,
    28: shrink,
}


def operate(site: Deployment) -> dict[str, tuple[int, int]]:
    """Returns when each procedure starts and ends."""
    site.advance(10 * HOUR)
    install(site)
    periods = {"install": (10 * HOUR, site.now)}
    for day in range(1, DAYS + 1):
        site.advance(day * DAY - site.now)
        if (START + timedelta(days=day)).day == 1:
            site.run(recipes.MONTHLY)
            site.record()
        site.advance(3 * HOUR)
        site.run(f"{recipes.BACKUP} && {recipes.NIGHTLY[day % 3]} && {recipes.NIGHTLY[day % 3 - 1]}")
        site.stay(7 * HOUR)
        if procedure := PROCEDURES.get(day):
            start = site.now
            procedure(site)
            site.stay(12 * MINUTE)
            periods[procedure.__name__] = (start - MINUTE, site.now)
    wait_for_standbys(site)
    return periods
