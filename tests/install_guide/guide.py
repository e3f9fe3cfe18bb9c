"""Installs a cluster by running the steps that docs/install.md shows."""

import re
import shutil
import textwrap
from pathlib import Path

from machines import NAMES, Machine, shell

ROOT = Path(__file__).resolve().parents[2]
PROGRAMS = ["tidewater", "tidewater-bench"]
# The guide's own placeholder serves as the password.
PASSWORD = "PASSWORD"


def step(number: int) -> str:
    """Returns the text of a numbered step."""
    section = (ROOT / "docs/install.md").read_text().split("## Install on three machines")[1].split("\n## ")[0]
    return re.split(r"^\d\. ", section, flags=re.MULTILINE)[number]


def code(number: int) -> str:
    """Returns the one code block of a step."""
    [block] = re.findall(r"```\w+\n(.*?) *```", step(number), flags=re.DOTALL)
    return textwrap.dedent(block)


def node_toml(name: str) -> str:
    """Returns the file of step 2, with the three settings changed that differ between the nodes."""
    own = re.compile(r'^((?:name|certificate|key) = "(?:tls/)?)n1', flags=re.MULTILINE)
    text, changed = own.subn(rf"\g<1>{name}", code(2))
    assert changed == 3, text
    return text


def firewall() -> str:
    """Returns rules that admit only the ports that step 3 opens."""
    rules = ["iif lo accept", "ct state established,related accept"]
    for protocol, ports in re.findall(r"(UDP|TCP) (\d+(?: and \d+)*)", step(3)):
        rules.append(f"{protocol.lower()} dport {{ {ports.replace(' and', ',')} }} accept")
    chain = "; ".join(["type filter hook input priority 0", "policy drop", *rules])
    return f"table inet node {{ chain input {{ {chain}; }}; }}"


def start_unit(machine: Machine, log: Path) -> None:
    """Starts the installed unit's command as the unit's user. The machines have no systemd."""
    unit = dict(re.findall(r"^(\w+)=(.*)", machine.run("cat /etc/systemd/system/tidewater.service"), re.MULTILINE))
    user, group = unit["User"], unit["Group"]
    machine.run(f"install -d -m {unit['StateDirectoryMode']} -o {user} -g {group} /var/lib/{unit['StateDirectory']}")
    machine.start(f"umask {unit['UMask']}; exec runuser -u {user} -g {group} -- {unit['ExecStart']}", log)


def install(machines: list[Machine], programs: Path, work: Path, logs: Path) -> str:
    """Runs all five steps in `work`, and returns the line that points the command line at the cluster."""
    shell(code(1), work)
    for name, machine in zip(NAMES, machines, strict=True):
        files = work / "certs" / name
        (files / "node.toml").write_text(node_toml(name))
        machine.run(f"nft '{firewall()}'")
        shutil.copy(ROOT / "deploy/tidewater.service", files)
        for program in PROGRAMS:
            (files / program).symlink_to(programs / program)
        machine.copy_libraries(programs / "tidewater")
        *commands, start = code(4).replace("n1", name).splitlines()
        assert start.startswith("systemctl"), start
        machine.run("\n".join([f"cd '{files}'", *commands]))
        start_unit(machine, logs / f"{name}.log")

    variables, status, redis_cli = code(5).splitlines()
    shell(f"{variables}\n{status}", work)
    reply = shell(f"{redis_cli} PING", work)
    assert reply.strip() == "PONG", reply
    return variables
