"""Checks the links of a finished site. It reads the HTML, so it also covers the navigation and the generated pages."""

import os
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    """A parsed HTML page. `anchors` holds its element ids, and `addresses` holds a (tag, URL) pair for each link or
    resource.
    """

    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors = {""}
        self.addresses: set[tuple[str, str]] = set()
        self.feed(path.read_text())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and name in ("href", "src", "srcset"):
                self.addresses.add((tag, value))


def check(site: Path) -> list[str]:
    """Returns an error line for each link to a missing file or anchor, and for each resource that a page loads from
    the network.
    """
    pages = {path: Page(path) for path in sorted(site.rglob("*.html"))}

    def problem(path: Path, tag: str, address: str) -> str | None:
        url = urlsplit(address)
        if url.scheme or url.netloc:
            return "is loaded from the network" if url.netloc and tag != "a" else None
        target = Path(os.path.normpath(path.parent / unquote(url.path))) if url.path else path
        if target in pages:
            return None if unquote(url.fragment) in pages[target].anchors else "names no heading of that page"
        return None if target.is_relative_to(site) and target.exists() else "does not exist"

    return [
        f"{path.relative_to(site)}: {address} {found}"
        for path, page in pages.items()
        for tag, address in sorted(page.addresses)
        if (found := problem(path, tag, address))
    ]
