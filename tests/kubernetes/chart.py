"""Takes the Helm chart through a cluster's life under a checked load. `run.sh` starts it.

usage: chart.py DIR
"""

import base64
import json
import ssl
import sys
import time
from pathlib import Path
from typing import Any

import kube
from kube import attempt, get, run, until
from load import Load
from redis.cluster import RedisCluster

CHART = Path(__file__).resolve().parents[2] / "deploy/helm/tidewater"
DOMAIN = "tidewater-nodes.default.svc.cluster.local"
WAIT = "--wait --wait-for-jobs --timeout 8m"
# Two cores must fit five nodes, and the machine has one zone.
VALUES = "resources.requests.cpu=100m,zones=true,backup.claim=backups,backup.interval=1m"
BEGAN = time.monotonic()


def step(text: str) -> None:
    print(f"{time.monotonic() - BEGAN:4.0f} s  {text}")


def upgrade(values: str) -> None:
    run(f"helm upgrade tidewater {CHART} --reuse-values --set {values} {WAIT}")


def tidewater(line: str) -> Any:
    return json.loads(run(f"kubectl exec tidewater-0 -c admin -- tidewater {line} --output json"))


def secret(name: str, key: str) -> str:
    return base64.b64decode(get(f"secret tidewater-{name}")["data"][key]).decode()


def connect() -> RedisCluster:
    tls = {"ssl": True, "ssl_ca_data": secret("authority", "ca.crt"), "ssl_check_hostname": True}
    return RedisCluster(host="tidewater.default.svc", port=7001, password=secret("password", "password"), **tls)


def pods() -> dict[str, str]:
    """Returns the unique ID of each node's pod by its name."""
    items = get("pods -l app.kubernetes.io/component=node")["items"]
    return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in items}


def is_ready(name: str) -> bool:
    return attempt(f"kubectl wait --for=condition=Ready --timeout=0 pod/{name}").returncode == 0


def assert_members(count: int, zone: str) -> None:
    layout = tidewater("layout show")
    members = [(node["name"], node["zone"]) for node in layout["nodes"]]
    assert layout["stable"] and members == [(f"tidewater-{number}", zone) for number in range(count)], layout


def install() -> None:
    run(f"helm install tidewater {CHART} {WAIT}")
    assert_members(3, "default")
    assert tidewater("doctor")["failures"] == 0
    inside = "kubectl exec tidewater-0 -c node --"
    assert run(f"{inside} ls /tls").split() == ["ca.crt", "tidewater-0.crt", "tidewater-0.key"]
    assert attempt(f"{inside} ls /authority").returncode != 0
    assert run(f"{inside} id -u").strip() == "10001"
    assert "Read-only file system" in attempt(f"{inside} touch /tmp/file").stderr
    assert "682MiB" in run(f"{inside} tidewater node --check")
    for values, error in [("replicas=2", "at least `copies`"), ("partitions=64", "cannot change")]:
        assert error in attempt(f"helm upgrade tidewater {CHART} --set {values}").stderr


def roll(values: str) -> None:
    before = pods()
    upgrade(values)
    run("kubectl rollout status statefulset/tidewater --timeout 8m")
    assert not set(before.values()) & set(pods().values()), "every pod is new"


def replace_volume() -> None:
    before, old_pod = get("pvc data-tidewater-1")["spec"]["volumeName"], pods()["tidewater-1"]
    run("kubectl delete pvc/data-tidewater-1 pod/tidewater-1 --wait=false")
    until("the budget is used up", lambda: get("pdb tidewater")["status"]["disruptionsAllowed"] == 0)
    eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "tidewater-2"}})
    refusal = attempt("kubectl create --raw /api/v1/namespaces/default/pods/tidewater-2/eviction -f -", eviction)
    assert "disruption budget" in refusal.stderr, refusal
    until("a new pod is ready", lambda: old_pod not in pods().values() and is_ready("tidewater-1"))
    assert get("pvc data-tidewater-1")["spec"]["volumeName"] != before


def renew_certificates() -> None:
    def served(name: str) -> str:
        return ssl.get_server_certificate((f"{name}.{DOMAIN}", 7001), timeout=10)

    running = pods()
    before = {name: served(name) for name in running}
    for name in running:
        run(f"kubectl exec {name} -c admin -- sh /etc/tidewater/issue.sh")
    until("every node serves a new certificate", lambda: all(served(name) != old for name, old in before.items()), 60)
    assert pods() == running


def back_up() -> str:
    """Checks that the schedule has made a backup, and returns the ID of a new one."""
    until("a scheduled backup exists", lambda: tidewater("backup list")["backups"])
    upgrade("backup.interval=1d")
    run("kubectl rollout status statefulset/tidewater --timeout 8m")
    return tidewater("backup create")["id"]


def restore(backup: str) -> None:
    run("helm uninstall tidewater --wait")
    run("kubectl delete pvc -l app.kubernetes.io/instance=tidewater")
    run(f"helm install tidewater {CHART} --set {VALUES},restore.backup={backup},restore.id=test {WAIT}")
    upgrade("restore.backup=")


def test() -> None:
    step("install with no values")
    install()
    load = Load(connect)
    step("turn on zones and backups, which rolls three pods")
    roll(VALUES)
    step("grow to five")
    running = pods()
    upgrade("replicas=5")
    assert_members(5, kube.ZONE)
    assert running.items() < pods().items(), "growing restarts no pod"
    step("roll every pod")
    roll("settings.log.slow_threshold=321ms")
    assert "321ms" in run("kubectl exec tidewater-4 -c node -- tidewater node --check")
    step("replace a volume")
    replace_volume()
    step("renew the certificates")
    renew_certificates()
    step("shrink to three")
    upgrade("replicas=3")
    until("two pods are gone", lambda: len(pods()) == 3)
    assert_members(3, kube.ZONE)
    load.stop()
    load.verify()
    step(f"{load.commands} commands had no error, and {len(load.expected)} keys are right")
    backup = back_up()
    connect().set("key:1", "after the backup")
    step("restore the backup on new volumes")
    restore(backup)
    load.verify()
    assert tidewater("doctor")["failures"] == 0
    step("passed")


def main() -> None:
    step("start Kubernetes")
    kube.start(Path(sys.argv[1]))
    try:
        test()
    except Exception:
        for line in ["get pods,jobs,pvc", "logs -l app.kubernetes.io/name=tidewater --all-containers --prefix --tail=15"]:
            print(attempt(f"kubectl {line}").stdout)
        print(f"The servers' logs are in {Path.cwd()}.")
        raise


if __name__ == "__main__":
    main()
