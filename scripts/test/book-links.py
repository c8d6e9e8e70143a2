#!/usr/bin/env python3
"""Checks that each link in a built book leads to a file, and to a heading that exists."""

import re
import sys
from pathlib import Path
from urllib.parse import unquote, urlsplit


def broken_links(book: Path) -> list[str]:
    pages = {path: path.read_text() for path in book.rglob("*.html")}
    broken = []
    for path, text in pages.items():
        content = text.partition("<main>")[2].partition("</main>")[0]
        for link in re.findall(r'<(?:a|img)\b[^>]* (?:href|src)="([^"]*)"', content):
            url = urlsplit(link)
            target = (path.parent / unquote(url.path)).resolve() if url.path else path
            has_heading = not url.fragment or f'id="{url.fragment}"' in pages.get(target, "")
            if not url.scheme and not (target.exists() and has_heading):
                broken.append(f"{path.relative_to(book)}: broken link to {link}")
    return broken


if __name__ == "__main__":
    sys.exit("\n".join(broken_links(Path(sys.argv[1]).resolve())) or 0)
