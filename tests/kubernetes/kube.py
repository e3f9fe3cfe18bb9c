"""A one-node Kubernetes with real containers. It runs inside box.sh, which ends its processes.

dnsmasq stands in for CoreDNS, and local volumes for a storage provider. There is no kube-proxy, so a Service's name
resolves to its endpoints. Control groups are read-only, so resource limits are not enforced.
"""

import contextlib
import json
import os
import queue
import secrets
import shutil
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

GATEWAY = "10.79.0.1"
GATEWAY_V6 = "fd79::1"
PODS, PODS_V6 = "10.79.0.0/24", "fd79::/64"
MACHINE = "box"
ZONE = "east.1"
VOLUMES = 32
# The time for which CoreDNS caches an address in a cluster that kubeadm has set up.
DNS_TTL = 30
DNS_IS_STALE = threading.Event()
GATES = "--feature-gates=PodTopologyLabelsAdmission=true"

CONTAINERD = """version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
cni.bin_dir = "/usr/lib/cni"
[plugins."io.containerd.internal.v1.opt"]
path = "/var/lib/containerd-opt"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options.BinaryName = "/usr/bin/crun-without-cgroups"
"""

KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "address": GATEWAY,
    "cgroupsPerQOS": False,
    "enforceNodeAllocatable": [],
    "failSwapOn": False,
    "oomScoreAdj": 0,
    "makeIPTablesUtilChains": False,
    "imageGCHighThresholdPercent": 100,
    "evictionHard": {"nodefs.available": "0%", "imagefs.available": "0%"},
    "localStorageCapacityIsolation": False,
    "featureGates": {"KubeletInUserNamespace": True},
    "syncFrequency": "10s",
    "clusterDNS": [GATEWAY, GATEWAY_V6],
    "clusterDomain": "cluster.local",
    "resolvConf": "",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
}


def attempt(line: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    """Runs a command line, which is split at spaces."""
    return subprocess.run(line.split(), input=stdin, capture_output=True, text=True, timeout=900, check=False)


def run(line: str, stdin: str = "") -> str:
    """Runs a command line that must succeed, and returns its output."""
    done = attempt(line, stdin)
    if done.returncode != 0:
        raise RuntimeError(f"`{line}` exited with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout


def get(what: str) -> Any:
    return json.loads(run(f"kubectl get {what} -o json"))


def create(kind: str, name: str, spec: dict[str, Any]) -> None:
    run("kubectl create -f -", json.dumps({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "spec": spec}))


def until(what: str, condition: Callable[[], object], seconds: float = 240) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"not true after {seconds} s: {what}")
        time.sleep(1)


def spawn(line: str) -> subprocess.Popen[bytes]:
    """Starts a server, whose log goes to a file in the working directory."""
    words = line.split()
    with open(f"{words[0]}.log", "wb") as log:
        return subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def start(directory: Path) -> None:
    """Starts Kubernetes with the images in `directory`, and changes to its working directory."""
    if [name for _, name in socket.if_nameindex() if name.startswith(("eth", "en"))] or os.getppid() != 1:
        raise RuntimeError("Kubernetes runs only in the namespaces of run.sh")
    work = directory / "box/kubernetes"
    work.mkdir()
    os.chdir(work)
    os.environ.update(KUBECONFIG=str(work / "config"), HOME=str(work))
    socket.sethostname(MACHINE)
    run("ip link set lo up")
    run("ip link add cni0 address 02:00:00:00:79:01 up type bridge")
    run(f"ip addr add {GATEWAY}/24 dev cni0")
    run(f"ip addr add {GATEWAY_V6}/64 dev cni0 nodad")
    start_api_server()
    start_runtime(directory / "image.tar")
    until("the API server is ready", lambda: attempt("kubectl get --raw /readyz").returncode == 0)
    common = "--kubeconfig config --leader-elect=false --secure-port 0"
    spawn(f"kube-controller-manager {common} --root-ca-file certs/apiserver.crt")
    spawn(f"kube-scheduler {common}")
    Path("kubelet.json").write_text(json.dumps(KUBELET))
    labels = f"--node-labels topology.kubernetes.io/zone={ZONE}"
    spawn(f"kubelet --config kubelet.json --kubeconfig config --node-ip {GATEWAY} {labels}")
    start_dns()
    create_volumes()
    until("the machine is ready", lambda: any(not node["spec"].get("taints") for node in get("nodes")["items"]))


def start_api_server() -> None:
    token = secrets.token_hex(16)
    Path("tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    cluster = {"server": "https://127.0.0.1:31443", "certificate-authority": "certs/apiserver.crt"}
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "admin", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
        "current-context": "test",
    }
    Path("config").write_text(json.dumps(config))
    run("openssl genrsa -out accounts.key 2048")
    etcd = "http://127.0.0.1:31379"
    spawn(f"etcd --listen-client-urls {etcd} --advertise-client-urls {etcd} --listen-peer-urls http://127.0.0.1:31380")
    spawn(
        f"kube-apiserver --etcd-servers {etcd} --bind-address 127.0.0.1 --advertise-address {GATEWAY} {GATES} "
        "--secure-port 31443 --cert-dir certs --token-auth-file tokens.csv --authorization-mode RBAC "
        "--service-account-key-file accounts.key --service-account-signing-key-file accounts.key "
        "--service-account-issuer test --service-cluster-ip-range 10.80.0.0/24,fd80::/112 "
        "--kubelet-preferred-address-types InternalIP"
    )


def use_subnet(subnet: str) -> None:
    """Gives every later pod one address, which is in `subnet`."""
    bridge = {"type": "bridge", "bridge": "cni0", "ipam": {"type": "host-local", "subnet": subnet}}
    network = {"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]}
    Path("/etc/cni/net.d/pods.conflist").write_text(json.dumps(network))


def start_runtime(images: Path) -> None:
    networks = Path("/etc/cni/net.d")
    shutil.rmtree(networks, ignore_errors=True)
    networks.mkdir(parents=True)
    use_subnet(PODS)
    crun = Path("/usr/bin/crun-without-cgroups")
    crun.write_text('#!/bin/sh\nexec crun --cgroup-manager=disabled "$@"\n')
    crun.chmod(0o755)
    Path("containerd.toml").write_text(CONTAINERD)
    spawn("containerd --config containerd.toml")
    until("containerd answers", lambda: attempt("ctr version").returncode == 0)
    run(f"ctr --namespace k8s.io images import {images}")


def start_dns() -> None:
    hosts = Path("hosts").absolute()
    hosts.touch()
    Path("/etc/resolv.conf").unlink(missing_ok=True)
    Path("/etc/resolv.conf").write_text(f"nameserver {GATEWAY}\nsearch cluster.local\n")
    server = spawn(
        f"dnsmasq --keep-in-foreground --user=root --conf-file=/dev/null --no-resolv --no-hosts --addn-hosts={hosts} "
        f"--local=/#/ --listen-address={GATEWAY},{GATEWAY_V6} --bind-interfaces --log-facility=-"
    )
    updates: queue.Queue[tuple[float, str]] = queue.Queue()
    threading.Thread(target=watch_endpoints, args=(updates,), daemon=True).start()
    threading.Thread(target=publish_names, args=(updates, hosts, server), daemon=True).start()


@contextlib.contextmanager
def stale_dns() -> Iterator[None]:
    """Delays every change of a name by `DNS_TTL`, as a cache does at worst."""
    DNS_IS_STALE.set()
    try:
        yield
    finally:
        DNS_IS_STALE.clear()


def publish_names(updates: queue.Queue[tuple[float, str]], hosts: Path, server: subprocess.Popen[bytes]) -> None:
    while True:
        changed_at, text = updates.get()
        while DNS_IS_STALE.is_set() and time.monotonic() < changed_at + DNS_TTL:
            time.sleep(0.1)
        hosts.with_suffix(".new").write_text(text)
        hosts.with_suffix(".new").replace(hosts)
        server.send_signal(signal.SIGHUP)


def watch_endpoints(updates: queue.Queue[tuple[float, str]]) -> None:
    # A busy API server can end a watch. The next one begins with the whole state.
    while True:
        watch_once(updates)
        time.sleep(1)


def watch_once(updates: queue.Queue[tuple[float, str]]) -> None:
    """Queues the time of each change, and a hosts file with the names of the Services and their pods."""
    lines_by_slice: dict[str, list[str]] = {}
    path = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"
    watch = ["kubectl", "get", "--raw", f"{path}?watch=true&resourceVersion=0&timeoutSeconds=86400"]
    with subprocess.Popen(watch, stdout=subprocess.PIPE, text=True) as events:
        for event in map(json.loads, events.stdout or []):
            if event["type"] == "ERROR":
                events.terminate()
                return
            metadata, lines = event["object"]["metadata"], []
            service = f"{metadata['labels']['kubernetes.io/service-name']}.default.svc.cluster.local"
            for endpoint in event["object"].get("endpoints") or []:
                if event["type"] != "DELETED" and endpoint["conditions"].get("ready"):
                    own_name = f"{endpoint['hostname']}.{service}" if "hostname" in endpoint else ""
                    lines.append(f"{endpoint['addresses'][0]} {service} {own_name}\n")
            lines_by_slice[metadata["name"]] = lines
            updates.put((time.monotonic(), "".join(sum(lines_by_slice.values(), []))))


def create_volumes() -> None:
    """Creates empty volumes that are each bound once, and the claim `backups`, which all pods can mount."""
    here = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [MACHINE]}]}
    modes = {f"disk-{number}": "ReadWriteOnce" for number in range(VOLUMES)} | {"shared": "ReadWriteMany"}
    for name, mode in modes.items():
        path = Path("/var/lib/volumes", name)
        path.mkdir(parents=True)
        place = {"local": {"path": str(path)}, "nodeAffinity": {"required": {"nodeSelectorTerms": [here]}}}
        create("PersistentVolume", name, {"capacity": {"storage": "20Gi"}, "accessModes": [mode], **place})
    claim = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    create("PersistentVolumeClaim", "backups", claim)
