"""Runs the tests of the Node.js libraries in `js` against the same clusters."""

import os
import subprocess
from pathlib import Path

import pytest

FOLDER = Path(__file__).parent / "js"


@pytest.mark.parametrize("script", sorted(path.name for path in FOLDER.glob("*.test.js")))
def test_node_library(script, ports, ports_with_offset):
    addresses = {"PORTS": ",".join(map(str, ports)), "PORTS_WITH_OFFSET": ",".join(map(str, ports_with_offset))}
    result = subprocess.run(
        ["node", script], cwd=FOLDER, env={**os.environ, **addresses}, capture_output=True, text=True, timeout=300
    )
    assert result.returncode == 0, result.stdout + result.stderr
