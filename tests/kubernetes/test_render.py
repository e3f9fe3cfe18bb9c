"""Checks the chart as `helm template` and Argo CD render it, without a cluster."""

import base64
import json
import re
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

CHART = Path(__file__).resolve().parents[2] / "deploy/helm/tidewater"


def render(template, values="replicas=3", chart=CHART):
    """Returns the rendered template, or Helm's error."""
    words = ["helm", "template", "tidewater", chart, "--show-only", f"templates/{template}.yaml", "--set", values]
    done = subprocess.run(words, capture_output=True, text=True, timeout=60, check=False)
    return done.stdout or done.stderr


def render_over(installed, template, values="replicas=3"):
    """Renders a copy of the chart in which `lookup` finds the objects of `installed`, by their kind."""
    with tempfile.TemporaryDirectory() as folder:
        chart = shutil.copytree(CHART, Path(folder, "chart"))
        for path in (chart / "templates").iterdir():
            text = path.read_text()
            for kind, found in installed.items():
                text = text.replace(f'lookup "v1" "{kind}"', f"or (fromJson `{json.dumps(found)}`)")
            path.write_text(text)
        return render(template, values, chart)


class Render(unittest.TestCase):
    def test_an_installed_cluster_keeps_its_rule_for_machines(self):
        for stored, values, expected in [
            ({}, "replicas=3", False),
            ({}, "distinctMachines=null", False),
            ({}, "distinctMachines=true", True),
            ({"distinct-machines": "false"}, "replicas=3", False),
            ({"distinct-machines": "true"}, "replicas=3", True),
            ({"distinct-machines": "true"}, "distinctMachines=false", False),
        ]:
            installed = {"ConfigMap": {"data": stored}}
            self.assertIn("podAntiAffinity" if expected else "affinity: {}", render_over(installed, "nodes", values))
            self.assertIn(f'distinct-machines: "{json.dumps(expected)}"', render_over(installed, "config", values))

    def test_only_a_new_cluster_gets_the_cluster_port_by_default(self) -> None:
        for installed, values, offset in [
            ({}, "replicas=3", 10000),
            ({}, "settings.resp.cluster_port_offset=0", 0),
            ({"data": {}}, "replicas=3", 0),
            ({"data": {}}, "settings.resp.cluster_port_offset=100", 100),
            ({"data": {"cluster-port-offset": "0"}}, "replicas=3", 0),
            ({"data": {"cluster-port-offset": "10000"}}, "replicas=3", 10000),
        ]:
            found = {"ConfigMap": installed} if installed else {}
            config, services, nodes = (render_over(found, name, values) for name in ["config", "services", "nodes"])
            self.assertIn(f'cluster-port-offset: "{offset}"', config)
            expected = [str(offset)] if offset or "offset" in values else []
            self.assertEqual(re.findall(r"resp\.cluster_port_offset = (\S+)", config), expected)
            ports = re.findall(r"name: resp-cluster, \w+: (\d+)", services + nodes)
            self.assertEqual(ports, [str(7001 + offset)] * 3 if offset else [])

    def test_the_published_authority_has_no_key(self):
        sections = [("PRIVATE KEY", "hush"), ("CERTIFICATE", "public"), ("EC PRIVATE KEY", "hush")]
        combined = "".join(f"-----BEGIN {label}-----\n{body}\n-----END {label}-----\n" for label, body in sections)
        installed = {"Secret": {"data": {"ca.crt": base64.b64encode(combined.encode()).decode()}}}
        text = render_over(installed, "secrets", "tls.authoritySecret=own,passwordSecret=own")
        self.assertEqual(re.findall("hush|public", text), ["public"])

    def test_the_job_is_renamed_exactly_when_its_spec_changes(self):
        changes = ["replicas=3", "shutdownDelay=9", "replicas=4", "image.tag=next", "zones=true"]
        names = [re.search(r"tidewater-members-\w+", render("members", values))[0] for values in changes]
        self.assertEqual((names[0], len(set(names))), (names[1], 4))

    def test_a_shrink_does_not_consent_to_breaking_a_policy(self):
        self.assertRegex(render("hooks"), r"--yes\W+--keep-policies")

    def test_surplus_members_are_always_removed_first(self):
        self.assertRegex(render("hooks", "waitBeforeUpgrade=false"), r"(?s)pre-upgrade,pre-rollback.*--remove-only")

    def test_threads_follow_the_cpu_resources(self):
        for values, threads in [
            ("resources.requests.cpu=250m", 2),
            ("resources.requests.cpu=3.5", 4),
            ("resources.requests.cpu=3000m", 3),
            ("resources.limits.cpu=1", 1),
            ("settings.threads=7", 7),
        ]:
            self.assertIn(f"threads = {threads}\n", render("config", values))

    def test_own_affinity_is_added_to_distinct_machines(self):
        own = "affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution[0].topologyKey=rack"
        for template, values in [("nodes", own), ("restore", f"{own},restore.backup=1,restore.id=1")]:
            self.assertRegex(render(template, values), r'affinity: .*"rack".*"kubernetes.io/hostname"')
        self.assertIn("affinity: {}", render("nodes", "distinctMachines=false"))

    def test_the_user_can_be_chosen_or_left_to_the_platform(self):
        for value, expected in [("1000680000", ["1000680000"]), ("", []), ("null", ["10001"])]:
            text = render("nodes", f"userId={value}")
            self.assertIn("runAsNonRoot", text)
            self.assertEqual(re.findall(r"runAsUser: (.*)", text), expected)

    def test_annotations_reach_their_objects(self):
        for template, value in [("nodes", "pod"), ("hooks", "job"), ("services", "service")]:
            self.assertRegex(render(template, f"{value}Annotations.team=shop"), r'team"?: ?"?shop')

    def test_invalid_values_are_named(self):
        for values, error in [("tls.days=0", "tls.days"), ("ipFamily=6", "ipFamily"), ("resources.limits.cpu=2x", "2x")]:
            self.assertRegex(render("nodes", values), f"Error: .*{error}")
