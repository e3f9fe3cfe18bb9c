"""Checks the manual's links and its table of contents. `make lint-docs` runs this program.

Links to other sites are not followed.
"""

import re
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote

# The Markdown files outside docs/ whose links are checked too.
OTHER_PAGES = ("README.md", "CHANGELOG.md", "deploy/README.md", "bench/runs/README.md")

FENCED = re.compile(r"^ *(`{3,}).*?^ *\1 *$", re.MULTILINE | re.DOTALL)
CODE = re.compile(r"`[^`\n]*`")
HEADING = re.compile(r"^#{1,6} +(.+)$", re.MULTILINE)
# An inline link or image, or the definition of a reference.
LINK = re.compile(r"\]\(([^)\s]+)[^)]*\)|^\[[^\]\n]+\]: +(\S+)", re.MULTILINE)
# A page that a help text, an error, an alert or a comment names.
MENTION = re.compile(r"\bdocs/[\w/-]+\.md(?:#[\w-]+)?")
MENTIONING = ("src/**/*.rs", "bench/src/**/*.rs", "deploy/**/*.yml", "deploy/*.toml", "deploy/*.service")


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8")


def without_blocks(text: str) -> str:
    """Empties the fenced blocks, and keeps the line numbers."""
    return FENCED.sub(lambda block: "\n" * block[0].count("\n"), text)


def anchors(text: str) -> set[str]:
    """Returns the anchors that GitHub and mdBook give to the headings."""
    found: set[str] = set()
    uses: Counter[str] = Counter()
    for heading in HEADING.findall(without_blocks(text)):
        anchor = re.sub(r"[^\w -]", "", LINK.sub("", heading).strip().lower()).replace(" ", "-")
        found.add(f"{anchor}-{uses[anchor]}" if uses[anchor] else anchor)
        uses[anchor] += 1
    return found


def links(text: str) -> Iterator[tuple[int, str]]:
    """Yields the line and the target of each link that does not lead to another site."""
    prose = CODE.sub("", without_blocks(text))
    for link in LINK.finditer(prose):
        target = link[1] or link[2]
        if not re.match(r"[a-z]+:", target):
            yield prose.count("\n", 0, link.start()) + 1, unquote(target)


def link_error(page: Path, target: str, within: Path) -> str | None:
    """Returns the reason why a link on `page` is broken, if it is."""
    name, _, anchor = target.partition("#")
    path = (page.parent / name).resolve() if name else page
    if not path.is_relative_to(within):
        return f"{target} leads out of {within.name}/; name the file without a link"
    if not path.exists():
        return f"{target} does not exist"
    if anchor and path.suffix == ".md" and anchor not in anchors(read(path)):
        return f"{target} names no heading"
    return None


def listed(docs: Path, summary: str) -> set[Path]:
    return {docs / target for _, target in links(summary)}


def problems(root: Path) -> Iterator[str]:
    docs = root / "docs"
    summary = docs / "SUMMARY.md"
    pages = set(docs.rglob("*.md"))
    for page in sorted(pages - listed(docs, read(summary)) - {summary}):
        yield f"{page.relative_to(root)}: docs/SUMMARY.md does not list this page"
    for page in sorted(pages | {root / name for name in OTHER_PAGES}):
        for line, target in links(read(page)):
            if error := link_error(page, target, docs if page in pages else root):
                yield f"{page.relative_to(root)}:{line}: {error}"
    for source in sorted(path for pattern in MENTIONING for path in root.glob(pattern)):
        for target in MENTION.findall(read(source)):
            if error := link_error(root / "README.md", target, root):
                yield f"{source.relative_to(root)}: {error}"


def main() -> int:
    root = Path(__file__).resolve().parents[2]
    found = list(problems(root))
    for problem in found:
        print(problem, file=sys.stderr)
    if not found:
        print("the manual's links are valid")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
