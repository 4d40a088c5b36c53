"""Tests two things that a successful site build does not prove: the build detects faults, and it loses no text."""

from pathlib import Path

import links
import pages
from build import with_unlisted


def test_each_kind_of_broken_link_is_named(tmp_path: Path) -> None:
    (tmp_path / "b.html").write_text('<h2 id="here"></h2><a href="#here"></a><a href="https://example.org/"></a>')
    (tmp_path / "a.html").write_text(
        '<a href="b.html#here"></a><a href="b.html#gone"></a><a href="#here"></a><a href="c.html"></a>'
        '<script src="https://example.org/x.js"></script><source srcset="dark.png">'
    )
    assert links.check(tmp_path) == [
        "a.html: #here names no heading of that page",
        "a.html: b.html#gone names no heading of that page",
        "a.html: c.html does not exist",
        "a.html: https://example.org/x.js is loaded from the network",
        "a.html: dark.png does not exist",
    ]


def test_an_unlisted_page_gets_into_the_navigation() -> None:
    settings = "nav:\n  - API: reference/http.md\n"
    assert with_unlisted(settings, ["reference/http.md"]) == settings
    assert with_unlisted(settings, ["http.md", "reference/http.md"]) == settings + "  - More: ['http.md']\n"


def test_only_neighbouring_blocks_become_tabs() -> None:
    alone = "```python\na\n```\n\nText.\n\n"
    tabs = '===! "Python"\n\n    ```python\n    b\n    ```\n\n=== "TypeScript"\n\n    ```ts\n    c\n    ```\n'
    assert pages.with_tabs(alone + "```python\nb\n```\n```ts\nc\n```\n") == alone + tabs


def test_links_follow_the_moved_pages_and_code_stays(tmp_path: Path) -> None:
    code = "```ts\n  handlers[0](../job)\n```\n"
    (tmp_path / "docs/start").mkdir(parents=True)
    (tmp_path / "README.md").write_text("[a.md](docs/start/a.md#x) [licence](LICENSE)")
    (tmp_path / "LICENSE").write_text("MIT")
    (tmp_path / "ARCHITECTURE.md").touch()
    (tmp_path / "CHANGELOG.md").touch()
    (tmp_path / "docs/start/a.md").write_text(f"# Title\n[start](../../README.md)\n{code}")
    pages.prepare(tmp_path, out := tmp_path / "out")
    assert (out / "index.md").read_text() == "[Title](start/a.md#x) [licence](files/LICENSE.txt)"
    assert (out / "files/LICENSE.txt").read_text() == "MIT"
    assert (out / "start/a.md").read_text() == f"# Title\n[start](../index.md)\n{code}"


def test_the_manual_stays_short() -> None:
    docs = Path(__file__).resolve().parents[1]

    def words(*folders: str) -> int:
        return sum(len(page.read_text().split()) for folder in folders for page in (docs / folder).glob("*.md"))

    guides = words("start", "chat", "topics", "jobs", "operate")
    assert 0 < guides <= 45_000
    assert guides + words("reference", "internals") <= 95_000
