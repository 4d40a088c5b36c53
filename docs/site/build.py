"""Builds the manual as a site that needs no network: `build.py PROGRAMS OUT`. `./dev docs` runs this script.

It prepares the repository's Markdown and the generated references in a temporary folder, lets Zensical render them,
and fails if a link of the result is broken.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import links
import pages
import player
import references

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]


def copy_assets(folder: Path) -> None:
    shutil.copytree(ROOT / "style/public", folder, ignore=shutil.ignore_patterns("recordings"))
    shutil.copy(HERE / "node_modules/iframe-worker/shim/index.js", folder / "iframe-worker.js")
    (folder / "style").mkdir()
    for sheet in ROOT / "style/tokens.css", ROOT / "style/fonts.css", HERE / "manual.css":
        shutil.copy(sheet, folder / "style")


def with_unlisted(settings: str, names: list[str]) -> str:
    """Appends to the navigation every page that it does not list, so that a new page can always be found."""
    unlisted = sorted(set(names) - set(re.findall(r"(\S+\.md)$", settings, re.MULTILINE)))
    for name in unlisted:
        print(f'{name} is shown under "More". Give it a place in the navigation of docs/site/site.yml.')
    return settings + (f"  - More: {unlisted}\n" if unlisted else "")


def build(programs: Path, out: Path, work: Path) -> None:
    pages.prepare(ROOT, work / "pages")
    with references.absent_node() as port, references.private_gateway(programs, work, port) as get:
        references.write(programs, get, work / "pages/reference")
        player.write(get, ROOT / "style/public", work / "player")
    copy_assets(work / "pages/assets")
    names = [str(page.relative_to(work / "pages")) for page in work.glob("pages/**/*.md")]
    (work / "site.yml").write_text(with_unlisted((HERE / "site.yml").read_text(), names))
    variables = os.environ | {"WIBER_PYTHON_SOURCE": str(references.PYTHON), "PYTHONPATH": str(HERE)}
    subprocess.run([sys.executable, "-m", "zensical", "build", "-f", "site.yml"], cwd=work, env=variables, check=True)
    # Delete the 404 page, because its absolute links work only at the root of a web server.
    (work / "site/404.html").unlink()
    if out.exists():
        shutil.rmtree(out)
    shutil.copytree(work / "site", out)
    shutil.copytree(work / "player", out / "player")
    if problems := links.check(out):
        sys.exit("\n".join(["The manual has broken links:", *problems]))
    print(f"The manual: {(out / 'index.html').as_uri()}")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        build(Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve(), Path(temporary).resolve())
