"""Takes the Helm chart through a cluster's life and its accidents. `run.sh` starts it.

usage: chart.py DIR [SCENARIO]...
"""

import base64
import json
import shutil
import ssl
import sys
import time
import traceback
from pathlib import Path
from typing import Any

import kube
from kube import attempt, get, run, until
from load import Load
from redis.cluster import RedisCluster

CHART = Path(__file__).resolve().parents[2] / "deploy/helm/tidewater"
DOMAIN = "tidewater-nodes.default.svc.cluster.local"
WAIT = "--wait --wait-for-jobs --timeout 8m"
# One machine with two cores must fit five nodes, and its name server has no cache.
SMALL = "distinctMachines=false,resources.requests.cpu=100m,dnsCacheSeconds=0"
ZONE = kube.ZONE.replace(".", "_")
VALUES = "zones=true,backup.claim=backups,backup.interval=1m,backup.keySecret=backup-key"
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
    tls = {"ssl": True, "ssl_ca_data": get("configmap tidewater-ca")["data"]["ca.crt"], "ssl_check_hostname": True}
    return RedisCluster(host="tidewater.default.svc", port=17001, password=secret("password", "password"), **tls)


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


def assert_eviction_is_refused(name: str) -> None:
    until("the budget is used up", lambda: get("pdb tidewater")["status"]["disruptionsAllowed"] == 0)
    eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}})
    refusal = attempt(f"kubectl create --raw /api/v1/namespaces/default/pods/{name}/eviction -f -", eviction)
    assert "disruption budget" in refusal.stderr, refusal


def install(*values: str) -> None:
    run(f"helm install tidewater {CHART} --set {','.join([SMALL, *values])} {WAIT}")


def uninstall() -> None:
    run("helm uninstall tidewater --wait --ignore-not-found")
    run("kubectl delete jobs,pods,pvc -l app.kubernetes.io/instance=tidewater")


def some_keys() -> Load:
    """Returns a load that has written some keys and has stopped."""
    load = Load(connect)
    until("the load has begun", lambda: load.commands > 100)
    load.stop()
    return load


def check_installation() -> None:
    assert_members(3, "default")
    assert tidewater("doctor")["failures"] == 0
    inside = "kubectl exec tidewater-0 -c node --"
    assert run(f"{inside} ls /tls").split() == ["ca.crt", "tidewater-0.crt", "tidewater-0.key"]
    assert attempt(f"{inside} ls /authority").returncode != 0
    assert run(f"{inside} id -u").strip() == "10001"
    assert "Read-only file system" in attempt(f"{inside} touch /tmp/file").stderr
    assert get("configmap tidewater")["data"]["cluster-port-offset"] == "10000"
    assert "682MiB" in run(f"{inside} tidewater node --check")
    for values, error in [
        ("replicas=2", "at least `copies`"),
        ("partitions=64", "cannot change"),
        ("storage.size=20Gi", "A full volume"),
        ("storage.className=fast", "A full volume"),
        ("zones=true,replicas=4", "separate upgrades"),
    ]:
        assert error in attempt(f"helm upgrade tidewater {CHART} --set {values}").stderr


def roll(values: str) -> None:
    before = pods()
    upgrade(values)
    run("kubectl rollout status statefulset/tidewater --timeout 8m")
    assert not set(before.values()) & set(pods().values()), "every pod is new"


def replace_volume() -> None:
    before, old_pod = get("pvc data-tidewater-1")["spec"]["volumeName"], pods()["tidewater-1"]
    run("kubectl delete pvc/data-tidewater-1 pod/tidewater-1 --wait=false")
    assert_eviction_is_refused("tidewater-2")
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
    backup = tidewater("backup create")["id"]
    options = "--deep --config /etc/tidewater/node.toml --scratch /var/lib/tidewater"
    run(f"kubectl exec tidewater-0 -c node -- tidewater backup verify {backup} {options}")
    files = [path.read_bytes() for path in Path("/var/lib/volumes/shared").rglob("*") if path.is_file()]
    assert any(file.startswith(b"age-encryption.org/v1") for file in files)
    assert not any(b"counter:" in file for file in files)
    return backup


def restore(backup: str) -> None:
    uninstall()
    install(VALUES, f"restore.backup={backup},restore.id=test")
    upgrade("restore.backup=")


def life() -> None:
    run("age-keygen -o backup.key")
    run("kubectl create secret generic backup-key --from-file backup.key")
    install()
    check_installation()
    load = Load(connect)
    step("turn on zones and backups, which rolls three pods")
    version = tidewater("layout show")["layout"]
    roll(VALUES)
    assert_members(3, ZONE)
    assert tidewater("layout show")["layout"] == version + 1, "all members take their zones in one change"
    step("grow to five")
    running = pods()
    upgrade("replicas=5")
    assert_members(5, ZONE)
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
    assert_members(3, ZONE)
    load.stop()
    load.verify()
    step(f"{load.commands} commands had no error, and {len(load.expected)} keys are right")
    backup = back_up()
    connect().set("key:1", "after the backup")
    step("restore the backup on new volumes")
    restore(backup)
    load.verify()
    assert tidewater("doctor")["failures"] == 0


def dead_machine() -> None:
    def has_restarted(name: str) -> bool:
        (node,) = get(f"pod {name}")["status"]["containerStatuses"]
        return node["restartCount"] > 0 and node["ready"]

    def in_service() -> list[str]:
        slices = get("endpointslices -l kubernetes.io/service-name=tidewater")["items"]
        endpoints = [endpoint for one in slices for endpoint in one["endpoints"] or []]
        return sorted(endpoint["targetRef"]["name"] for endpoint in endpoints if endpoint["conditions"]["ready"])

    install()
    load, survivors = some_keys(), ["tidewater-0", "tidewater-1"]
    step("lose one pod for good, and restart the other nodes")
    run(f"kubectl cordon {kube.MACHINE}")
    try:
        run("kubectl delete pod tidewater-2")
        for name in survivors:
            run(f"kubectl exec -i {name} -c node -- sh", "kill 1")
        until("both are in the Service again", lambda: all(map(has_restarted, survivors)) and in_service() == survivors)
        load.verify()
        assert_eviction_is_refused("tidewater-0")
        step("give up the lost pod's volume")
        run("kubectl delete pvc data-tidewater-2 --wait=false")
        run("kubectl delete pod tidewater-2 --force")
    finally:
        run(f"kubectl uncordon {kube.MACHINE}")
    until("all are in the Service", lambda: len(in_service()) == 3)
    load.verify()
    step("change storage.size")
    running = pods()
    run("kubectl delete statefulset tidewater --cascade=orphan")
    upgrade("storage.size=20Gi")
    assert pods() == running


def rollback() -> None:
    install()
    load, version = Load(connect), tidewater("layout show")["layout"]
    step("grow to five in an upgrade that fails after the new pods have joined")
    shutil.copytree(CHART, "failing")
    metadata = {"name": "Not a name", "annotations": {"helm.sh/hook": "post-upgrade"}}
    Path("failing/templates/fail.yaml").write_text(json.dumps({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}))
    failed = attempt(f"helm upgrade tidewater ./failing --reuse-values --set replicas=5 --rollback-on-failure {WAIT}")
    assert "has been rolled back" in failed.stderr, failed
    until("two pods are gone", lambda: len(pods()) == 3)
    assert_members(3, "default")
    assert tidewater("layout show")["layout"] == version + 2, "the pods have joined and left"
    load.stop()
    load.verify()


def first_sync() -> None:
    def is_unschedulable(name: str) -> bool:
        return "anti-affinity" in json.dumps(get(f"pod {name}")["status"])

    step("run the hooks before anything is installed, as Argo CD does")
    hooks = run(f"helm template tidewater {CHART} --show-only templates/hooks.yaml")
    run("kubectl create -f -", hooks)
    run("kubectl wait --for=condition=Complete --timeout=4m -f -", hooks)
    step("install with no values, which allows one node on this machine")
    run(f"helm install tidewater {CHART}")
    until("two pods wait for machines", lambda: sum(map(is_unschedulable, pods())) == 2)


def new_authority() -> None:
    def set_authority(certificates: str, key: str) -> None:
        def has_arrived(name: str) -> bool:
            return run(f"kubectl exec {name} -c node -- cat /tls/ca.crt") == certificates

        patch = json.dumps({"stringData": {"ca.crt": certificates, "ca.key": key}})
        run("kubectl patch secret tidewater-authority --patch-file /dev/stdin", patch)
        until("every pod has the new file", lambda: all(map(has_arrived, running)))
        run(f"helm upgrade tidewater {CHART} --reuse-values {WAIT}")
        assert get("configmap tidewater-ca")["data"] == {"ca.crt": certificates}
        load.verify()

    install("tls.days=1")
    load, running, inside = some_keys(), pods(), "kubectl exec tidewater-0 -c admin --"
    run(f"{inside} tidewater tls init --dir /admin/new --cluster tidewater")
    new, new_key = (run(f"{inside} cat /admin/new/{name}") for name in ["ca.crt", "ca.key"])
    old, old_key = (secret("authority", name) for name in ["ca.crt", "ca.key"])
    for certificates, key in [(old + new, old_key), (new + old, new_key), (new, new_key)]:
        step("change the authority's Secret")
        set_authority(certificates, key)
    assert pods() == running
    assert {"check": "certificates", "status": "ok", "findings": []} in tidewater("doctor")["checks"]


def stale_names() -> None:
    install()
    load = Load(connect)
    with kube.stale_dns():
        roll(f"dnsCacheSeconds={kube.DNS_TTL}")
    load.stop()
    load.verify()


def ipv6() -> None:
    kube.use_subnet(kube.PODS_V6)
    try:
        install("ipFamily=IPv6")
        assert all(":" in address["ip"] for address in get("pod tidewater-0")["status"]["podIPs"])
        assert_members(3, "default")
        some_keys().verify()
    finally:
        kube.use_subnet(kube.PODS)


SCENARIOS = {one.__name__: one for one in [dead_machine, rollback, life, first_sync, new_authority, stale_names, ipv6]}


def main() -> None:
    names, failed = sys.argv[2:] or list(SCENARIOS), []
    if not SCENARIOS.keys() >= set(names):
        raise SystemExit(f"the scenarios are {', '.join(SCENARIOS)}")
    step("start Kubernetes")
    kube.start(Path(sys.argv[1]))
    for name in names:
        step(f"scenario {name}")
        try:
            SCENARIOS[name]()
        except Exception:
            failed.append(name)
            traceback.print_exc()
            logs = "logs -l app.kubernetes.io/name=tidewater --all-containers --ignore-errors --prefix --tail=15"
            for line in ["get pods,jobs,pvc", logs]:
                print(attempt(f"kubectl {line}").stdout)
        Load.cancel_all()
        uninstall()
    if failed:
        raise SystemExit(f"Failed: {', '.join(failed)}. The servers' logs are in {Path.cwd()}.")
    step("passed")


if __name__ == "__main__":
    main()
