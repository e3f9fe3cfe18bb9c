"""Three machines in namespaces of their own. The calling process is the operator's machine, and routes between them."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

NAMES = ["n1", "n2", "n3"]
LIBRARIES = "/usr/local/lib"


def isolate() -> None:
    """Runs this program again as the first process of new namespaces. Its end removes every machine and process."""
    if os.getpid() != 1:
        if os.geteuid() != 0:
            sys.exit("this test creates namespaces and a user inside them, so it needs root")
        unshare = ["unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
        os.execvp("unshare", [*unshare, sys.executable, "-Bu", *sys.argv, "--isolated"])
    if "--isolated" not in sys.argv:
        sys.exit("this test must not be the first process of a container: start it from a shell")


def shell(script: str, folder: Path | None = None, prefix: tuple[str, ...] = ()) -> str:
    """Runs a script that must succeed, and returns its output."""
    ended = subprocess.run([*prefix, "bash", "-ec", script], cwd=folder, capture_output=True, text=True, timeout=120)
    assert ended.returncode == 0, f"{script}\nexited with {ended.returncode}:\n{ended.stdout}{ended.stderr}"
    return ended.stdout


def address(name: str, host: int = 1) -> str:
    return f"10.78.{NAMES.index(name) + 1}.{host}"


class Machine:
    """A network namespace whose /etc, /usr/local and /var are private too."""

    def __init__(self, name: str, hosts: Path, folder: Path) -> None:
        holder = ["unshare", "--net", "--mount", "sh", "-c", "echo ready; exec sleep infinity"]
        self.holder = subprocess.Popen(holder, stdout=subprocess.PIPE)
        assert self.holder.stdout is not None and self.holder.stdout.readline() == b"ready\n"
        self.enter = ("nsenter", f"--target={self.holder.pid}", "--net", "--mount", "env", "-i")
        self.enter += ("PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", f"LD_LIBRARY_PATH={LIBRARIES}")
        shell(f"""
            ip link add {name} type veth peer name eth0 netns {self.holder.pid}
            ip address add {address(name, 254)}/24 dev {name}
            ip link set {name} up
            mkdir -p '{folder}'/{{upper,work,lib,log,local/bin,local/lib}}
            cp '{hosts}' '{folder}/upper/hosts'
        """)
        self.run(f"""
            ip link set lo up
            ip address add {address(name)}/24 dev eth0
            ip link set eth0 up
            ip route add default via {address(name, 254)}
            mount -t overlay overlay -o 'lowerdir=/etc,upperdir={folder}/upper,workdir={folder}/work' /etc
            mount --bind '{folder}/local' /usr/local
            mount --bind '{folder}/lib' /var/lib
            mount --bind '{folder}/log' /var/log
        """)

    def run(self, script: str) -> str:
        return shell(script, prefix=self.enter)

    def start(self, script: str, log: Path) -> None:
        with log.open("w") as output:
            subprocess.Popen([*self.enter, "bash", "-ec", script], stdout=output, stderr=output)

    def copy_libraries(self, program: Path) -> None:
        """Copies the libraries that a development build finds in the checkout, which other users may not read."""
        for library in re.findall(r"=> (/(?!lib|usr/lib).*) \(", shell(f"ldd '{program}'")):
            self.run(f"install '{library}' {LIBRARIES}")


def create(folder: Path) -> list[Machine]:
    """Creates the machines, and gives them the guide's host names."""
    hosts = folder / "hosts"
    hosts.write_text("127.0.0.1 localhost\n" + "".join(f"{address(name)} {name}.example.net\n" for name in NAMES))
    shell(f"mount --bind '{hosts}' /etc/hosts; ip link set lo up; echo 1 >/proc/sys/net/ipv4/ip_forward")
    return [Machine(name, hosts, folder / name) for name in NAMES]


@contextmanager
def cut(left: list[str], right: list[str]) -> Iterator[None]:
    """Silently drops the packets between two groups of machines. The operator's machine still reaches all of them."""
    first, second = ("{ " + ", ".join(map(address, group)) + " }" for group in (left, right))
    rules = f"ip saddr {first} ip daddr {second} drop; ip saddr {second} ip daddr {first} drop;"
    shell(f"nft 'table inet cut {{ chain forward {{ type filter hook forward priority 0; {rules} }}; }}'")
    try:
        yield
    finally:
        shell("nft delete table inet cut")
