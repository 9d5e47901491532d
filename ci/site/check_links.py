"""Fails if a link of the built site leads to no file or anchor in it: `check_links.py FOLDER`."""

import html
import re
import sys
from pathlib import Path
from urllib.parse import unquote, urlsplit


def main() -> None:
    site = Path(sys.argv[1]).resolve()
    pages = {page: page.read_text(encoding="utf-8") for page in site.rglob("*.html")}
    broken = []
    for page, text in sorted(pages.items()):
        for link in re.findall(r'<(?:a|img)\b[^>]* (?:href|src)="([^"]*)"', text):
            url = urlsplit(html.unescape(link))
            if url.scheme:
                continue
            target = (page.parent / unquote(url.path)).resolve() if url.path else page
            has_anchor = not url.fragment or f'id="{unquote(url.fragment)}"' in pages.get(target, "")
            if not (target.is_file() and target.is_relative_to(site) and has_anchor):
                broken.append(f"{page.relative_to(site)}: {link}")
    if broken:
        sys.exit("links that lead nowhere:\n" + "\n".join(broken))


if __name__ == "__main__":
    main()
