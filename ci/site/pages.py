"""Writes the source of the book into a new folder: `pages.py FOLDER`.

The contents are the lists of docs/README.md. Whatever a page links to outside docs/ becomes a page below repository/, so that the site
is complete without the repository.
"""

import os
import re
import shutil
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
PICTURES = {".png", ".svg"}
LANGUAGES = {".yaml": "yaml", ".json": "json", ".py": "python", ".rs": "rust", ".sh": "bash"}
CODE_OR_LINK = re.compile(r"^ *```.*?^ *```|`[^`]*`|\]\((?P<path>[^):#\s]+)(?P<anchor>#[^)]*)?\)", re.DOTALL | re.MULTILINE)


def place(source: Path) -> Path:
    """Where a file or folder of the repository is in the book."""
    path = source.relative_to(DOCS) if source.is_relative_to(DOCS) else "repository" / source.relative_to(ROOT)
    # Some hosts of sites leave out names that begin with a dot.
    path = Path(*(part.lstrip(".") for part in path.parts))
    if source.is_dir():
        return path / "index.md"
    if source.name == "README.md":
        return path.with_name("index.md")
    return path if source.suffix in {".md", *PICTURES} else path.with_name(f"{path.name}.md")


def markdown(source: Path) -> str:
    title = f"# `{source.relative_to(ROOT)}`\n\n"
    if source.is_dir():
        # Only examples get pages: a folder may also hold what running them has left.
        names = sorted(each.name for each in source.iterdir() if not each.name.startswith((".", "__")))
        return title + "".join(f"- [{name}]({name})\n" if name.endswith((".yaml", ".md")) else f"- `{name}`\n" for name in names)
    text = source.read_text(encoding="utf-8")
    return text if source.suffix == ".md" else f"{title}`````{LANGUAGES.get(source.suffix, 'text')}\n{text.rstrip()}\n`````\n"


def add(source: Path, book: Path, added: set[Path]) -> None:
    """Copies a page, and all that it links to."""
    if source in added:
        return
    added.add(source)
    copy = book / place(source)
    copy.parent.mkdir(parents=True, exist_ok=True)

    def follow(match: re.Match[str]) -> str:
        if not match["path"]:
            return match[0]
        target = ((source if source.is_dir() else source.parent) / match["path"]).resolve()
        if not target.exists() or not target.is_relative_to(ROOT):
            sys.exit(f"{source.relative_to(ROOT)}: {match['path']} is not in the repository")
        if (target / "README.md").exists():
            target /= "README.md"
        add(target, book, added)
        return f"]({os.path.relpath(book / place(target), copy.parent)}{match['anchor'] or ''})"

    if source.suffix in PICTURES:
        shutil.copyfile(source, copy)
    elif source.suffix == ".md" or source.is_dir():
        copy.write_text(CODE_OR_LINK.sub(follow, markdown(source)), encoding="utf-8")
    else:
        copy.write_text(markdown(source), encoding="utf-8")


def contents(pages: set[Path]) -> str:
    index = DOCS / "README.md"
    lines = ["[The manual](index.md)"]
    unlisted = {page for page in pages if page.suffix not in PICTURES} - {index}
    for line in markdown(index).splitlines():
        if line.startswith("## "):
            lines.append(f"\n{line[1:]}\n")
        elif entry := re.match(r"- \[(.+?)\]\((.+?)\)", line):
            page = (DOCS / entry[2]).resolve()
            unlisted.discard(page)
            lines.append(f"- [{entry[1]}]({place(page)})")
    if forgotten := sorted(page.name for page in unlisted if page.parent == DOCS):
        sys.exit(f"docs/README.md does not list {', '.join(forgotten)}")
    lines.append("- [Files that the manual names]()")
    lines += [f"  - [{page.relative_to(ROOT)}]({place(page)})" for page in sorted(unlisted)]
    return "\n".join(lines) + "\n"


def main() -> None:
    book = Path(sys.argv[1])
    pages: set[Path] = set()
    for page in sorted(DOCS.rglob("*.md")):
        add(page, book, pages)
    (book / "SUMMARY.md").write_text(contents(pages), encoding="utf-8")


if __name__ == "__main__":
    main()
