"""Converts the repository's Markdown, which is written for GitHub, into the pages of the site."""

import os
import re
import shutil
import textwrap
from collections.abc import Callable
from functools import partial
from pathlib import Path

import player

#: The pages from outside docs/, with their names in the site.
TOP_PAGES = {"README.md": "index.md", "ARCHITECTURE.md": "architecture.md", "CHANGELOG.md": "changelog.md"}
CODE_BLOCK = re.compile(r"(^ *```.*?^ *```$)", re.DOTALL | re.MULTILINE)
BLOCK_BODY = r"\n(?:(?!```).*\n)*```\n"
BOTH_LANGUAGES = re.compile(rf"^(```python{BLOCK_BODY})\n*(```(?:ts|js){BLOCK_BODY})", re.MULTILINE)
#: A reader of the site sees no file names, so such a link gets the title of its page.
LINK_BY_FILE_NAME = re.compile(r"\[[\w/-]+\.md\]\(([\w./-]+\.md)")
#: The path of a relative link, without its anchor.
LINK = re.compile(r"""(\]\(|\bsrc(?:set)?=")(?!\w+:)([^\s#)"]+)""")


def outside_code(text: str, change: Callable[[str], str]) -> str:
    return "".join(part if at % 2 else change(part) for at, part in enumerate(CODE_BLOCK.split(text)))


def with_tabs(text: str) -> str:
    """Turns each Python code block that is directly followed by a TypeScript or JavaScript block into a pair of
    tabs.
    """

    def tabs(match: re.Match[str]) -> str:
        python, typescript = (textwrap.indent(block, "    ") for block in match.groups())
        return f'===! "Python"\n\n{python}\n=== "TypeScript"\n\n{typescript}'

    return BOTH_LANGUAGES.sub(tabs, text)


def in_site_dialect(text: str) -> str:
    """Converts GitHub's Markdown to the dialect of Python-Markdown. Python-Markdown needs the content of a list
    item indented by four spaces, and does not unescape pipes in code.
    """

    def change(prose: str) -> str:
        prose = re.sub(r"^ {2,3}(?=\S)", "    ", prose, flags=re.MULTILINE)
        return re.sub(r"^ *\|.*", unescape_row, prose, flags=re.MULTILINE)

    def unescape_row(row: re.Match[str]) -> str:
        return re.sub(r"`[^`]*`", lambda code: code[0].replace(r"\|", "|"), row[0])

    def indent(block: re.Match[str]) -> str:
        return textwrap.indent(textwrap.dedent(block[0]), "    ") if block[0].startswith(" ") else block[0]

    return CODE_BLOCK.sub(indent, outside_code(text, change))


def place(root: Path, file: Path) -> str:
    """Maps a file in the repository to its path in the site. Files from outside the manual are shown as plain text."""
    name = os.path.relpath(file, root)
    return name.removeprefix("docs/") if name.startswith("docs/") else TOP_PAGES.get(name, f"files/{name}.txt")


def prepare(root: Path, out: Path) -> None:
    """Writes all pages and the files that they link to. Rewrites links to recordings so that they open the player."""

    def relink(source: Path, link: re.Match[str]) -> str:
        target = source.parent / link[2]
        copy = out / place(root, target)
        if target.is_file() and target.suffix == ".wiber":
            copy = out / player.address(target)
        elif target.is_file() and copy.suffix != ".md":
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(target, copy)
        return link[1] + os.path.relpath(copy, (out / place(root, source)).parent)

    def retitle(source: Path, link: re.Match[str]) -> str:
        target = source.parent / link[1]
        return f"[{target.read_text().splitlines()[0].lstrip('# ')}]({link[1]}" if target.is_file() else link[0]

    sources = [*(root / name for name in TOP_PAGES), *root.glob("docs/*/*.md")]
    for source in sources:
        page = out / place(root, source)
        page.parent.mkdir(parents=True, exist_ok=True)
        text = outside_code(source.read_text(), partial(LINK_BY_FILE_NAME.sub, partial(retitle, source)))
        text = outside_code(text, partial(LINK.sub, partial(relink, source)))
        page.write_text(with_tabs(in_site_dialect(text)))
