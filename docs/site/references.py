"""Generates the reference pages from the libraries' sources, the programs' help and the gateway's OpenAPI document."""

import json
import os
import re
import socket
import subprocess
import sys
import textwrap
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
PYTHON, TYPESCRIPT = ROOT / "node/sdk/python", ROOT / "node/sdk/typescript"
#: The public modules, each with the name of its guide.
PYTHON_MODULES = {"wiber": "python", "wiber.testing": "python", "wiber.outbox": "outbox", "wiber.django": "django"}
COLUMNS = 100
#: The programs get no other variables, because `--help` prints their values and the gateway obeys them.
VARIABLES = {"PATH": os.environ["PATH"], "NO_COLOR": "1", "COLUMNS": str(COLUMNS)}
GATEWAY_TIMEOUT_S = 120


def write_python(out: Path) -> None:
    """Writes a stub page for each public module. mkdocstrings later fills in the content."""
    out.mkdir()
    for module, guide in PYTHON_MODULES.items():
        head = f"# Python: {module}\n\nThis page is generated from the library."
        (out / f"{module}.md").write_text(f"{head} Begin with [the guide](../../jobs/{guide}.md).\n\n::: {module}")


def write_typescript(out: Path) -> None:
    """Writes a page for each module that the package exports."""
    exports = json.loads((TYPESCRIPT / "package.json").read_text())["exports"]
    modules = dict.fromkeys(re.findall(r"dist/([\w/]+\.m?)js\b", json.dumps(exports)))
    sources = [TYPESCRIPT / f"src/{module}ts" for module in modules]
    subprocess.run([HERE / "node_modules/.bin/typedoc", "--out", out, *sources], cwd=HERE, check=True)
    (out / "README.md").unlink()
    for page in list(out.glob("*.md")):
        name = f"wiber/{page.stem}".removesuffix("/index")
        head = f"# TypeScript: {name}\n\nThis page is generated from the library."
        # Remove the "Inherited from" and "Overrides" sections: they repeat the class's heading, and link to anchors
        # that TypeDoc does not write.
        text = re.sub(r"^#+ (Inherited from|Overrides)\s+(```[^`]*```|.*)", "", page.read_text(), flags=re.MULTILINE)
        guide = "chat/browser" if page.stem in ("browser", "react") else "jobs/typescript"
        page.write_text(f"{head} Begin with [the guide](../../{guide}.md).\n\n{text}")


def wrapped(text: str) -> str:
    """Wraps the long lines of a help text. A wrapped description stays aligned with the column where it began."""

    def wrap(line: str) -> str:
        start = re.match(r" +\S.{0,50}?  +| +", line)
        indent = " " * start.end() if start else ""
        return textwrap.fill(line, COLUMNS, subsequent_indent=indent, break_on_hyphens=False, break_long_words=False)

    return "\n".join(map(wrap, text.splitlines()))


def help_of(title: str, command: list[str]) -> str:
    """Returns Markdown with the `--help` output of a command and, recursively, of its subcommands. Each has a
    section.
    """
    text = subprocess.check_output([*command, "--help"], text=True, env=VARIABLES, cwd=PYTHON)
    level = "###" if command[0].endswith("wiber") and len(command) > 2 else "##"
    section = f"\n{level} {title}\n\n```text\n{wrapped(text)}\n```\n"
    listed = "".join(re.findall(r"^Commands.*:\n((?:.+\n)+)", text, re.MULTILINE))
    names = [name for name in re.findall(r"^  (\S+)", listed, re.MULTILINE) if name != "help"]
    return section + "".join(help_of(f"{title} {name}", [*command, name]) for name in names)


def commands(programs: Path) -> str:
    page = "# Commands\n\nThis page has the `--help` of every command. Begin with [the guide](../topics/cli.md).\n"
    for name in "wiber", "wiber-node", "wiber-gateway":
        page += help_of(name, [str(programs / name)])
    return page + help_of("python -m wiber work", [sys.executable, "-B", "-m", "wiber", "work"])


@contextmanager
def absent_node() -> Iterator[int]:
    """Yields the port of a node that does not exist. Binds this port and its admin port without listening, so that
    the gateway cannot connect to a real cluster there.
    """
    for port in range(40_000, 41_000):
        with socket.socket() as client, socket.socket() as admin:
            try:
                client.bind(("127.0.0.1", port))
                admin.bind(("127.0.0.1", port + 100))
            except OSError:
                continue
            yield port
            return
    sys.exit("The site needs two free ports between 40000 and 41100.")


@contextmanager
def private_gateway(programs: Path, work: Path, node_port: int) -> Iterator[Callable[[str], bytes]]:
    """Runs a gateway without nodes on a free port. Yields a function that fetches a path from this gateway."""
    (work / "cluster.yaml").write_text(f"nodes: [{{ id: n1, host: 127.0.0.1, port: {node_port} }}]")
    log = work / "gateway.log"
    command = [str(programs / "wiber-gateway"), "--bind", "127.0.0.1:0", "--config", "cluster.yaml"]
    deadline = time.monotonic() + GATEWAY_TIMEOUT_S
    with log.open("w") as file, subprocess.Popen(command, cwd=work, env=VARIABLES, stdout=file, stderr=file) as gateway:
        try:
            while not (url := re.search(r"http://127\.0\.0\.1:\d+/", log.read_text())):
                if gateway.poll() is not None or time.monotonic() > deadline:
                    sys.exit(f"The gateway did not start:\n{log.read_text()}")
                time.sleep(0.05)
            direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            yield lambda path: direct.open(url[0] + path, timeout=GATEWAY_TIMEOUT_S).read()
        finally:
            gateway.kill()


def http(html: str) -> str:
    """Converts the gateway's HTML rendering of OpenAPI into a page. The headings become Markdown headings, because
    the site's search and table of contents need those.
    """
    [text] = re.findall(r"</h1>(.*)</main>", html, re.DOTALL)
    text = re.sub(r"<section[^>]*><h2>(.*?)</h2>", r"\n\n## \1\n\n", text)
    heading = r"<article id='([^']+)'><h3>([^<]*)(.*?)</h3>"
    text = re.sub(heading, r"\n\n### \2 { #\1 }\n\n<article><p>\3</p>", text)
    text = text.replace("</section>", "").replace("<article>", "<div class='route'>").replace("</article>", "</div>")
    head = "# HTTP API\n\nThis page is generated from [openapi.json](openapi.json). Begin with [the guide](http.md)."
    return f"{head}\n\n{text}\n"


def write(programs: Path, get: Callable[[str], bytes], out: Path) -> None:
    (out / "openapi.json").write_bytes(get("api/openapi.json"))
    (out / "openapi.md").write_text(http(get("api/docs").decode()))
    (out / "commands.md").write_text(commands(programs))
    write_python(out / "python")
    write_typescript(out / "typescript")
