"""Renders the chart as `helm install` and `helm upgrade` do, with a fake API server that has one namespace."""

import http.server
import json
import os
import re
import subprocess
import tempfile
import textwrap
import threading
import time
import unittest
from datetime import datetime
from pathlib import Path

CHART = Path(__file__).resolve().parents[2] / "lock-service/deploy/helm/palisade"
REQUIRED, PREFERRED = (f"{rule}DuringSchedulingIgnoredDuringExecution" for rule in ("required", "preferred"))
CLOSED, OPEN = "1970-01-01T00:00:00Z", "2100-01-01T00:00:00Z"
KINDS = {
    "/api/v1": ["ConfigMap", "Service"],
    "/apis/apps/v1": ["StatefulSet"],
    "/apis/policy/v1": ["PodDisruptionBudget"],
    "/apis/networking.k8s.io/v1": ["NetworkPolicy"],
}


def discovery():
    versions = [{"groupVersion": path.removeprefix("/apis/"), "version": "v1"} for path in KINDS if path != "/api/v1"]
    groups = [{"name": it["groupVersion"].split("/")[0], "versions": [it], "preferredVersion": it} for it in versions]
    paths = {
        "/version": {"major": "1", "minor": "34", "gitVersion": "v1.34.0"},
        "/api": {"versions": ["v1"]},
        "/apis": {"groups": groups},
    }
    for path, kinds in KINDS.items():
        resources = [{"name": f"{kind.lower()}s", "kind": kind, "namespaced": True, "verbs": ["get"]} for kind in kinds]
        paths[path] = {"groupVersion": path.split("/", 2)[2], "resources": resources}
    return paths


def release(rule, ready):
    """The objects of a release whose time to bootstrap has not passed."""
    metadata = {
        "labels": {"app.kubernetes.io/managed-by": "Helm"},
        "annotations": {"meta.helm.sh/release-name": "locks", "meta.helm.sh/release-namespace": "prod"},
    }
    spec = {"template": {"spec": {"affinity": {"podAntiAffinity": {rule: [{}]}}}}}
    return {
        "/apis/apps/v1/namespaces/prod/statefulsets/locks": {
            "apiVersion": "apps/v1",
            "kind": "StatefulSet",
            "metadata": metadata,
            "spec": spec,
            "status": {"readyReplicas": ready},
        },
        "/api/v1/namespaces/prod/configmaps/locks-bootstrap": {
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": metadata,
            "data": {"until": OPEN},
        },
    }


def helm(command, *options, objects=None):
    responses = discovery() | (objects or {})

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            found = responses.get(self.path.partition("?")[0])
            self.send_response(200 if found else 404)
            self.send_header("content-type", "application/json")
            self.end_headers()
            self.wfile.write(
                json.dumps(found or {"kind": "Status", "apiVersion": "v1", "reason": "NotFound", "code": 404}).encode()
            )

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server, tempfile.TemporaryDirectory() as home:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            line = [
                "helm",
                command,
                "locks",
                CHART,
                "--namespace=prod",
                f"--kube-apiserver=http://127.0.0.1:{server.server_port}",
            ]
            line += ["--dry-run=server", "--disable-openapi-validation", *options]
            return subprocess.check_output(line, text=True, env={"PATH": os.environ["PATH"], "HOME": home}, timeout=120)
        finally:
            server.shutdown()


def placement(text):
    return [rule for rule in (REQUIRED, PREFERRED) if rule in text]


def until(text):
    return re.search(r'until: "(.*)"', text)[1]


class Releases(unittest.TestCase):
    def test_install_requires_separate_machines_and_names_the_way_out(self):
        text = helm("install")
        self.assertEqual(placement(text), [REQUIRED])
        self.assertIn("--set antiAffinity=preferred", text.partition("NOTES:")[2])

    def test_install_can_use_one_machine(self):
        text = helm("install", "--set=antiAffinity=preferred")
        self.assertEqual(placement(text), [PREFERRED])
        self.assertNotIn("Pending", text.partition("NOTES:")[2])

    def test_upgrade_keeps_the_placement_unless_a_value_changes_it(self):
        for rule in (REQUIRED, PREFERRED):
            self.assertEqual(placement(helm("template", "--is-upgrade", objects=release(rule, 3))), [rule])
        changed = helm("template", "--is-upgrade", "--set=antiAffinity=required", objects=release(PREFERRED, 3))
        self.assertEqual(placement(changed), [REQUIRED])

    def test_install_allows_a_bootstrap_for_minutes(self):
        before = int(time.time())
        installed_at = datetime.fromisoformat(until(helm("install"))).timestamp() - 15 * 60
        self.assertTrue(before <= installed_at <= time.time())
        self.assertEqual(until(helm("install", "--set=bootstrapMinutes=0")), CLOSED)

    def test_upgrade_never_extends_the_time_and_ends_it_if_a_pod_is_ready(self):
        for objects, expected in [(release(REQUIRED, 0), OPEN), (release(REQUIRED, 1), CLOSED), ({}, CLOSED)]:
            self.assertEqual(until(helm("template", "--is-upgrade", objects=objects)), expected)

    def test_pod_takes_the_earlier_time(self):
        script = textwrap.dedent(re.search(r"args:\n +- \|\n(.*?)exec palisaded serve", helm("install"), re.DOTALL)[1])
        for of_secret, of_release in [(OPEN, CLOSED), (CLOSED, OPEN)]:
            variables = {"POD_NAME": "locks-0", "PALISADE_BOOTSTRAP_UNTIL": of_secret, "RELEASE_UNTIL": of_release}
            command = ["sh", "-c", f"{script}printenv PALISADE_BOOTSTRAP_UNTIL"]
            used = subprocess.check_output(command, text=True, env=os.environ | variables)
            self.assertEqual(used.strip(), CLOSED)


if __name__ == "__main__":
    unittest.main()
