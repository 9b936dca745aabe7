"""Runs the containers of the Helm chart without Kubernetes, with the secrets from `make-secrets`.

Only the mount paths and the node's address differ from the manifests.
"""

import base64
import os
import re
from pathlib import Path
from typing import Any

import yaml
from cluster import free_ports
from lab.node import Node
from lab.shell import ROOT, Shell, retry
from promtool import DAY, series
from scrapes import STARTED, lasting_alerts, scrape

DEPLOY = ROOT / "lock-service/deploy"
TOOLS = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache"), "palisade-tools/bin")


def prepare(pod: dict[str, Any], secrets: dict[str, dict[str, str]], root: Path, ports: list[int]) -> dict[str, str]:
    """Creates the volumes of the pod's container below `root`, and returns its variables."""
    [container] = pod["containers"]
    volumes = {it["name"]: it.get("secret") for it in pod["volumes"]}
    for mount in container["volumeMounts"]:
        directory = Path(f"{root}{mount['mountPath']}")
        directory.mkdir(parents=True)
        if secret := volumes.get(mount["name"]):
            data = secrets[secret["secretName"]]
            for item in secret.get("items", [{"key": key, "path": key} for key in data]):
                (directory / item["path"]).write_bytes(base64.b64decode(data[item["key"]]))
    variables = {"POD_NAME": "locks-0"}
    for variable in container["env"]:
        if key := variable.get("valueFrom", {}).get("secretKeyRef"):
            variables[variable["name"]] = base64.b64decode(secrets[key["name"]][key["key"]]).decode()
        elif value := variable.get("value"):
            value = value.replace("$(POD_NAME)", "locks-0").replace("locks-0.prod.svc.cluster.local", "localhost")
            value = value.replace(":7101", f":{ports[0]}").replace(":7201", f":{ports[1]}")
            variables[variable["name"]] = re.sub("^/", f"{root}/", value)
    return variables


def test_backup_job_of_the_chart_resolves_the_alert(tmp_path: Path) -> None:
    with Shell(tmp_path) as shell:
        shell.callback(shell.print_logs)
        shell.environment["PATH"] += f":{DEPLOY}:{TOOLS}"
        shell.run(f"{DEPLOY}/kubernetes/make-secrets secrets --namespace prod --name locks")
        secrets = {it["metadata"]["name"]: it["data"] for it in yaml.safe_load_all(shell.run("cat secrets/*.yaml"))}
        values = "replicaCount=1,backup.enabled=true,backup.keepDays=7"
        chart = shell.run(f"helm template locks {DEPLOY}/helm/palisade --namespace prod --set {values}")
        specs = {it["kind"]: it.get("spec", {}) for it in yaml.safe_load_all(chart)}
        server, job = specs["StatefulSet"]["template"], specs["CronJob"]["jobTemplate"]["spec"]["template"]
        assert not server["metadata"]["labels"].items() <= job["metadata"]["labels"].items(), "services select the job"

        ports = free_ports(2)
        node = Node(shell, "a", "localhost", tmp_path, ports[0])
        shell.write("start", server["spec"]["containers"][0]["args"][0])
        node.command, node.variables = "sh start", prepare(server["spec"], secrets, tmp_path / "node", ports)
        node.start()
        node.wait_until_ready()

        def assert_alerts(*expected: str) -> None:
            samples = scrape([node], shell.run("cat secrets/prometheus.token").strip())
            samples[series(STARTED, "a")] -= 2 * DAY
            assert lasting_alerts(samples, samples) == set(expected)

        retry(lambda: assert_alerts("BackupMissing"))
        variables = prepare(job["spec"], secrets, tmp_path / "job", ports)
        [container] = job["spec"]["containers"]
        backups = f"job{container['workingDir']}"
        shell.run(f"cd {backups}; touch -d '-9 days' palisade-old.backup; touch -d '-6 days' palisade-kept.backup")
        assert shell.run(f"cd {backups}; {' '.join(container['command'])} 2>&1", **variables) == ""
        retry(assert_alerts)
        newest, *older = shell.run(f"ls -t {backups}").split()
        shell.run(f"palisaded verify --backup {backups}/{newest}")
        assert older == ["palisade-kept.backup"]
