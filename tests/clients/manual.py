"""Reads the examples and client settings that the tests take from the manual."""

import re
from pathlib import Path

DOCS = Path(__file__).resolve().parents[2] / "docs"


def section(page: str, heading: str) -> str:
    """Returns the text between a heading and the next one."""
    _, found, rest = (DOCS / page).read_text().partition(f"# {heading}\n")
    assert found, f"{page} has no heading {heading!r}"
    return rest.partition("\n##")[0]


def example(page: str, heading: str, language: str) -> str:
    """Returns the section's only block in `language`."""
    (block,) = re.findall(rf"^```{language}\n(.*?)^```$", section(page, heading), re.MULTILINE | re.DOTALL)
    return block


def client_settings(library: str, mode: str) -> dict[str, str]:
    """Returns each `name=value` that the table of libraries has for `library` in the column `mode`."""
    lines = section("redis-cluster-clients.md", "Libraries").splitlines()
    header, *rows = (line.strip("| ").split(" | ") for line in lines if line.startswith("| "))
    (row,) = (row for row in rows if row[0].startswith(library))
    return dict(re.findall(r"`([\w.-]+)=([^`]+)`", row[header.index(mode.capitalize())]))
