"""Tests deploy/monitoring with a real Prometheus that scrapes a local three-node cluster.

Usage: prometheus.py TIDEWATER_BINARY

The test runs the rules' unit tests, lints a node's metrics, evaluates every dashboard query, kills a node and prints
the time until TidewaterNodeDown fires. All processes listen on loopback only.
"""

import contextlib
import json
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.parse
import urllib.request
from pathlib import Path

MONITORING = Path(__file__).resolve().parents[2] / "deploy" / "monitoring"
# Released names to which promtool objects. The first has a twin in base units; in the second, "counter" is the
# data type.
RELEASED_NAMES = {
    "tidewater_certificate_days_left",
    "tidewater_counter_rows_dropped_total",
}
# Panels that are empty in a healthy cluster without backups.
EMPTY_PANELS = {"Hints by owner", "Age of the last backup"}
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("TIDEWATER_")}
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def free_ports(count):
    """Returns the first of `count` consecutive loopback ports that are free for TCP and UDP."""
    for _ in range(100):
        first = random.randrange(21_000, 30_000)
        with contextlib.suppress(OSError), contextlib.ExitStack() as sockets:
            for port in range(first, first + count):
                for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                    sockets.enter_context(socket.socket(type=kind)).bind(("127.0.0.1", port))
            return first
    raise SystemExit("no free ports")


def get(port, path):
    with OPENER.open(f"http://127.0.0.1:{port}{path}", timeout=10) as response:
        return response.read().decode()


def wait_for(what, condition, seconds=120):
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if condition():
                return
        time.sleep(0.2)
    raise SystemExit(f"not within {seconds} s: {what}")


@contextlib.contextmanager
def running(command, log):
    """Runs a process in a group of its own, and ends that group afterwards. Prints the log if the test fails."""
    with log.open("w") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output, env=ENVIRONMENT, start_new_session=True)
    try:
        yield process
    except BaseException:
        print(f"--- {log.name}\n{log.read_text()[-2000:]}", file=sys.stderr)
        raise
    finally:
        process.terminate()
        try:
            process.wait(30)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()


def send_commands(port):
    """Sends writes and reads of one key, and one command that fails."""
    commands = [b"SET hot 1", b"GET hot"] * 400 + [b"SADD hot 1"]
    with socket.create_connection(("127.0.0.1", port), timeout=60) as connection, connection.makefile("rb") as replies:
        connection.sendall(b"\r\n".join([*commands, b"QUIT", b""]))
        assert b"-WRONGTYPE" in replies.read()


def lint_metrics(page):
    result = subprocess.run(["promtool", "check", "metrics"], input=page, capture_output=True, text=True, check=False)
    objections = [line for line in result.stderr.splitlines() if line and line.split()[0] not in RELEASED_NAMES]
    assert not objections, "\n".join(objections)


def query(port, expression):
    return json.loads(get(port, "/api/v1/query?" + urllib.parse.urlencode({"query": expression})))["data"]["result"]


def check_dashboard(port):
    panels = json.loads((MONITORING / "grafana-dashboard.json").read_text())["panels"]
    queries = [(panel["title"], target["expr"]) for panel in panels for target in panel.get("targets", [])]
    for title, expression in queries:
        filled = expression.replace("$job", "tidewater").replace("$instance", ".*").replace("$__rate_interval", "5m")
        assert query(port, filled) or title in EMPTY_PANELS, f"the panel {title!r} has no data: {filled}"
    print(f"Prometheus evaluated all {len(queries)} dashboard queries")


def alerts(port):
    listed = json.loads(get(port, "/api/v1/alerts"))["data"]["alerts"]
    return [alert for alert in listed if alert["labels"]["severity"] == "critical"]


def test_cluster(binary, folder):
    resp = free_ports(7)
    http, web = resp + 3, resp + 6
    config = (MONITORING / "prometheus.yml").read_text()
    for node in range(3):
        config = config.replace(f'127.0.0.1:{8001 + node}"', f'127.0.0.1:{http + node}"')
    assert ":800" not in config, "the example's targets have changed"
    (folder / "prometheus.yml").write_text(config)
    shutil.copy(MONITORING / "alerts.yml", folder)
    dev = [binary, "dev", f"--data={folder}/data", f"--resp-port={resp}", f"--quic-port={resp}", f"--http-port={http}"]
    prometheus = [
        "prometheus",
        f"--config.file={folder}/prometheus.yml",
        f"--storage.tsdb.path={folder}/tsdb",
        f"--web.listen-address=127.0.0.1:{web}",
    ]
    with running(dev, folder / "dev.log"), running(prometheus, folder / "prometheus.log"):
        wait_for("the cluster starts", lambda: "Ctrl-C" in (folder / "dev.log").read_text())
        wait_for("all nodes see each other", lambda: len(query(web, "tidewater_peer_up == 1")) == 6)
        send_commands(resp)
        lint_metrics(get(http, "/metrics"))
        wait_for("two scrapes", lambda: query(web, 'rate(tidewater_commands_total{result="WRONGTYPE"}[5m])'))
        check_dashboard(web)
        wait_for("no critical alert is pending", lambda: not alerts(web))

        os.kill(int((folder / "data" / "n3" / "store" / "node.pid").read_text().split()[0]), signal.SIGKILL)
        killed = time.monotonic()
        wait_for("an alert is pending", lambda: alerts(web))
        pending = time.monotonic() - killed
        wait_for("an alert fires", lambda: any(alert["state"] == "firing" for alert in alerts(web)))
        fired = time.monotonic() - killed
        labels = [(alert["labels"]["alertname"], alert["labels"].get("peer")) for alert in alerts(web)]
        assert labels == [("TidewaterNodeDown", "n3")], labels
        print(f"TidewaterNodeDown fired {fired:.1f} s after kill -9 (pending after {pending:.1f} s)")


def main():
    if len(sys.argv) != 2:
        raise SystemExit(__doc__)
    subprocess.run(["promtool", "check", "config", "prometheus.yml"], cwd=MONITORING, check=True)
    subprocess.run(["promtool", "test", "rules", "alerts.test.yml"], cwd=MONITORING, check=True)
    with tempfile.TemporaryDirectory() as folder:
        test_cluster(Path(sys.argv[1]).resolve(), Path(folder))


if __name__ == "__main__":
    main()
