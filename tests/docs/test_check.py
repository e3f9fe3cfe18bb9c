"""Runs the manual's check on small manuals with one mistake each."""

import tempfile
import unittest
from pathlib import Path

import check

VALID = {
    **dict.fromkeys(check.OTHER_PAGES, ""),
    "docs/SUMMARY.md": "- [A](a.md)\n\n# Contributors\n\n- [B](design/b.md)\n",
    "docs/a.md": "# A\n\n## A node's `key`\n\n## A\n\n```sh\n# comment\n[x](absent.md)\n```\n",
    "docs/design/b.md": "[two\nlines](../a.md#a-nodes-key) [b](../a.md#a-1) `[c](absent.md)` [d](https://example.net)",
}


def problems(changes: dict[str, str]) -> list[str]:
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory).resolve()
        for name, text in (VALID | changes).items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(text, encoding="utf-8")
        return list(check.problems(root))


class CheckTest(unittest.TestCase):
    def test_a_valid_manual_passes(self) -> None:
        self.assertEqual(problems({}), [])

    def test_each_mistake_is_reported_once(self) -> None:
        for name, text, expected in [
            ("README.md", "\n![x](docs/x.png)", "README.md:2: docs/x.png does not exist"),
            ("README.md", "[x]: docs/x.md", "docs/x.md does not exist"),
            ("README.md", "[x](docs/a.md#comment)", "names no heading"),
            ("README.md", "[x](#a)", "names no heading"),
            ("docs/design/b.md", "[x](../../README.md)", "leads out of docs/"),
            ("docs/c.md", "# C", "does not list this page"),
            ("deploy/alerts.yml", "runbook: docs/a.md#gone", "names no heading"),
            ("src/help.rs", '"See docs/gone.md."', "docs/gone.md does not exist"),
            ("CHANGELOG.md", "[x](docs/gone.md)", "docs/gone.md does not exist"),
        ]:
            with self.subTest(expected):
                [problem] = problems({name: text})
                self.assertIn(expected, problem)
