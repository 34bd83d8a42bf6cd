#!/usr/bin/env python3
"""Builds the manual into target/site/html with mdBook, and checks its links.

The pages keep their paths in the repository, so the same links work there and on the site.
"""

import re
import shutil
import subprocess
import sys
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

REPOSITORY = Path(__file__).resolve().parents[2]
BOOK = REPOSITORY / "target/site"
LINK = re.compile(r"\]\(([^)\s]+)\)")


def local_target(page, link):
    """The file that a link on a page leads to, or None if it leaves the site."""
    url = urlsplit(link)
    if url.scheme or url.netloc:
        return None
    return (page.parent / unquote(url.path)).resolve() if url.path else page


def summary():
    """docs/SUMMARY.md with paths from the root, and with the decisions below its last entry."""
    source = REPOSITORY / "docs/SUMMARY.md"
    text = LINK.sub(
        lambda link: f"]({local_target(source, link[1]).relative_to(REPOSITORY)})",
        source.read_text(),
    )
    for decision in sorted(REPOSITORY.glob("docs/decisions/[0-9]*.md")):
        title = decision.read_text().splitlines()[0].removeprefix("# ")
        text += f"  * [{title}]({decision.relative_to(REPOSITORY)})\n"
    return text


def copy(file):
    target = BOOK / "src" / file.relative_to(REPOSITORY)
    target.parent.mkdir(parents=True, exist_ok=True)
    shutil.copyfile(file, target)


def collect():
    """Copies the pages and the other files that they link to. Returns the pages."""
    contents = summary()
    pages = [REPOSITORY / path for path in LINK.findall(contents)]
    for page in pages:
        copy(page)
        for link in LINK.findall(page.read_text()):
            target = local_target(page, link)
            if target and target.is_file() and target.suffix != ".md":
                copy(target)
    (BOOK / "src/SUMMARY.md").write_text(contents)
    for name in ("book.toml", "site.css"):
        shutil.copy(REPOSITORY / "docs/site" / name, BOOK)
    return pages


class Page(HTMLParser):
    """The anchors and the links of a built page."""

    def __init__(self, file):
        super().__init__()
        self.anchors, self.links = set(), []
        self.feed(file.read_text())

    def handle_starttag(self, tag, attributes):
        for name, value in attributes:
            if name == "id":
                self.anchors.add(value)
            elif name in ("href", "src") and tag != "base":
                self.links.append(value)


def broken_links():
    pages = {file: Page(file) for file in (BOOK / "html").resolve().rglob("*.html")}
    for file, page in pages.items():
        for link in page.links:
            target, anchor = local_target(file, link), unquote(urlsplit(link).fragment)
            if target and not target.is_file():
                yield f"{file.name}: there is no file {link}"
            elif anchor and target in pages and anchor not in pages[target].anchors:
                yield f"{file.name}: there is no heading {link}"


def main():
    if not shutil.which("mdbook"):
        sys.exit("This needs mdBook 0.5: cargo install --locked mdbook")
    shutil.rmtree(BOOK, ignore_errors=True)
    pages = collect()
    subprocess.run(["mdbook", "build", BOOK], check=True)
    unlisted = set(REPOSITORY.glob("docs/**/*.md")) - {*pages, REPOSITORY / "docs/SUMMARY.md"}
    faults = [f"docs/SUMMARY.md does not list {page.name}" for page in sorted(unlisted)]
    faults += broken_links()
    if faults:
        sys.exit("\n".join(faults))
    print(f"Built {len(pages)} pages, whose links all work. Open {BOOK / 'html/index.html'}")


if __name__ == "__main__":
    main()
