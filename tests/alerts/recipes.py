"""Runs the handbook's recipes, with commands from its pages and from the shipped units and manifests.

Only the addresses, the credentials and the user's applications differ. The test stands in for cron, systemd and
Kubernetes.
"""

import re
import shlex
from pathlib import Path
from typing import Any

import yaml
from recorder import Deployment

DEPLOY = Path("lock-service/deploy").resolve()
APPLICATIONS = {"app": "exec sleep infinity"}
APPLICATIONS |= dict.fromkeys(["dump", "upload", "close-month", "make-report", "deploy", "arping"], "true")
SECURED_REDIS = """redis-cli() {
    REDISCLI_AUTH=$(cat "$PALISADE_TOKEN_FILE") LD_PRELOAD= command redis-cli -e --tls --insecure \\
        -h "127.0.0.$(($2 - 7300))" -p 7301 "${@:3}" || exit
}"""


def find(pattern: str, page: str) -> list[str]:
    found = re.findall(pattern, Path("docs/recipes", page).read_text(), re.MULTILINE)
    assert found, f"{page} has no {pattern}"
    return found


def unit(name: str) -> str:
    text = (DEPLOY / "systemd/examples" / name).read_text().replace("\\\n", "")
    variables = re.findall(r"^Environment=(?!PALISADE_ENDPOINTS)(.*)", text, re.MULTILINE)
    command = " ".join(variables + re.findall(r"^ExecStart=(.*)", text, re.MULTILINE))
    return re.sub("/usr(/local)?/bin/", "", command).replace("%H", "machine$N")


def manifest(name: str) -> Any:
    return list(yaml.safe_load_all((DEPLOY / "kubernetes" / name).read_text()))[-1]["spec"]


def command_of(container: dict[str, list[str]]) -> str:
    return shlex.join(container["command"] + container["args"])


CRON_JOB = command_of(manifest("cron-job.yaml")["jobTemplate"]["spec"]["template"]["spec"]["containers"][0])
NIGHTLY = [*find(r"^0 3 \* \* \* +(.*)", "cron-job.md"), unit("report.service"), CRON_JOB]
[MONTHLY] = find(r"^@monthly +(.*)", "cron-job.md")
BACKUP = f"PALISADE_TOKEN_FILE=palisade-cluster/operator/backup.token '{DEPLOY}/backup-palisade'"
# The leaders and their standbys hold and wait for these locks all month.
SERVICES = {
    "app/active": unit("app.service"),
    "floating-ip": unit("floating-ip.service") + " --http 127.0.2.$N:4040",
    "app/leader": command_of(manifest("app-with-sidecar.yaml")["template"]["spec"]["initContainers"][0])
    .replace("$(POD_NAME)", "pod'$N'")
    .replace("$(POD_IP)", "127.0.1.'$N'")
    .replace("[::]", "127.0.1.'$N'"),
}


def start_services(site: Deployment) -> None:
    (site.directory / "palisade").symlink_to(Path.cwd())
    for name, script in APPLICATIONS.items():
        (site.directory / name).write_text(f"#!/bin/sh\n{script}\n")
        (site.directory / name).chmod(0o755)
    site.run("ip link add eth0 type veth && palisade token add apps --out apps.token")
    site.spawn("touch healthz; LD_PRELOAD= exec python3 -m http.server --bind 127.0.0.1 8080 2>/dev/null")
    for command in SERVICES.values():
        for machine in (1, 2):
            site.spawn(f"N={machine} PALISADE_TOKEN_FILE=apps.token; while :; do {command}; sleep 1; done")


def try_pages(site: Deployment) -> None:
    """Types the commands of all pages concurrently. The handbook's own test compares their output."""
    texts = [page.read_text() for page in sorted(Path("docs/recipes").glob("*.md"))]
    scripts = ["\n".join(re.findall(r"^[$>] (.*)", text, re.MULTILINE)) for text in texts]
    shells = {script: site.spawn(f"{SECURED_REDIS}\n{script}") for script in scripts if script}
    for script, shell in shells.items():
        assert shell.wait(180) == 0, script
    for command in find(r"^palisade lock .*", "from-etcd-and-consul.md") + find(r"- (palisade lock .*)", "pipeline.md"):
        site.run(command)
