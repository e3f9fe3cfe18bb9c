"""Runs the examples of a per-request level in `docs/consistency.md`, which write `colour` to all owners.

Each program below only connects `r` to the address in its argument, and runs the page's text in place of `EXAMPLE`.
"""

import subprocess
import sys
from pathlib import Path

import manual
import pytest
import redis
from drivers import JAVA, class_path
from queues import WAIT_SECONDS, wait_until
from servers import HOST, Cluster

HERE = Path(__file__).resolve().parent

PYTHON = """
import sys, redis
r = redis.from_url("redis://" + sys.argv[1])
EXAMPLE
"""
JAVASCRIPT = """
import { Redis } from "ioredis";
const r = new Redis("redis://" + process.argv[1]);
EXAMPLE
r.disconnect();
"""
JAVA_SOURCE = """
class Example {
    public static void main(String[] arguments) {
        var r = new redis.clients.jedis.Jedis(redis.clients.jedis.HostAndPort.from(arguments[0]));
        EXAMPLE
    }
}
"""
GO = """
package main

import ("context"; "log"; "os"; "github.com/redis/go-redis/v9")

func main() {
    ctx, r := context.Background(), redis.NewClient(&redis.Options{Addr: os.Args[1]})
    EXAMPLE
    if err != nil {
        log.Fatal(err)
    }
}
"""


def program(language: str, folder: Path, config: pytest.Config) -> tuple[list[str | Path], Path]:
    """Returns the command that runs the example in `language`, and its working directory."""
    example = manual.example("consistency.md", "Choose a level", language)
    if language == "python":
        return [sys.executable, "-c", PYTHON.replace("EXAMPLE", example)], folder
    if language == "javascript":
        return ["node", "--input-type=module", "--eval", JAVASCRIPT.replace("EXAMPLE", example)], HERE / "js"
    if language == "java":
        (source := folder / "Example.java").write_text(JAVA_SOURCE.replace("EXAMPLE", example))
        return [*JAVA, "-cp", class_path(config.getoption("--java-build")), source], folder
    (source := folder / "example.go").write_text(GO.replace("EXAMPLE", example))
    return [config.getoption("--go-build") / "goroot/bin/go", "run", source], HERE / "go"


def sees_a_peer_down(port: int) -> bool:
    with redis.Redis(HOST, port, protocol=2) as node:
        return any(peer["is_sdown"] for peer in node.sentinel_sentinels("mymaster"))


@pytest.mark.parametrize("language", ["python", "javascript", "java", "go"])
def test_the_example_needs_every_owner(
    language: str, faulty_cluster: Cluster, tmp_path: Path, pytestconfig: pytest.Config
) -> None:
    command, folder = program(language, tmp_path, pytestconfig)
    port = faulty_cluster.ports[0]

    def run() -> subprocess.CompletedProcess[str]:
        arguments = [*command, f"{HOST}:{port}"]
        return subprocess.run(arguments, cwd=folder, capture_output=True, text=True, timeout=WAIT_SECONDS)

    with redis.Redis(HOST, port, protocol=2) as n1:
        healthy = run()
        assert healthy.returncode == 0, healthy.stderr
        assert n1.get("colour") == b"blue"

        faulty_cluster.cli("faults", "kill", "n3")
        # Either node may coordinate the write, and one that has not noticed the kill replies TIMEOUT.
        wait_until(lambda: all(map(sees_a_peer_down, faulty_cluster.ports[:2])), "n3 is down")
        assert n1.set("colour", "red"), "the default level needs only two owners"
        refused = run()
        assert refused.returncode != 0 and "NOREPLICAS" in refused.stderr, refused.stderr
