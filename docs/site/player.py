"""Copies the recording player from a gateway, so that the site plays recordings with the dashboard's own code."""

import posixpath
import re
import shutil
from collections.abc import Callable
from pathlib import Path

DOCUMENT = "player.html"
#: A quoted relative address of a script, a style sheet or a wasm module. Before a colon, it only names an import.
CODE = re.compile(r"""["']((?:\./|pkg/)[\w./-]+\.(?:js|css|wasm))["'](?!:)""")


def write(get: Callable[[str], bytes], public: Path, out: Path) -> None:
    """Writes the player into `out`: the fonts and recordings from `public`, the player's HTML as index.html, and
    all code that the HTML loads. `get` fetches a file from the gateway.
    """
    shutil.copytree(public, out)
    wanted = [DOCUMENT]
    while wanted:
        name = wanted.pop()
        file = out / name
        if file.exists():
            continue
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(get(name))
        if file.suffix in (".html", ".js"):
            folder = posixpath.dirname(name)
            wanted += [posixpath.normpath(posixpath.join(folder, found)) for found in CODE.findall(file.read_text())]
    (out / DOCUMENT).rename(out / "index.html")


def address(recording: Path) -> str:
    """Returns the site's URL for playing a recording such as flush-broken.wiber."""
    lesson, _, run = recording.stem.partition("-")
    return f"player/index.html?lesson={lesson}" + ("&run=broken" if run == "broken" else "")
