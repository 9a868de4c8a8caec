"""Builds the documentation into site/, with search. A link that leads nowhere is an error."""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from schema_pages import routes_page

ROOT = Path(__file__).resolve().parents[1]
DOCS = ROOT / "docs"
LINK = re.compile(r"\]\((?!\w+:|#)([^)#\s]+)")
LOOK = """
site_name = "Everbell"
site_description = "A cron server that accounts for every planned run."

[project.theme]
font = false # nothing from other servers
features = ["navigation.tabs", "navigation.footer", "content.code.copy", "search.highlight"]

[[project.theme.palette]]
media = "(prefers-color-scheme: light)"
scheme = "default"
toggle = { icon = "lucide/sun", name = "Dark" }

[[project.theme.palette]]
media = "(prefers-color-scheme: dark)"
scheme = "slate"
toggle = { icon = "lucide/moon", name = "Light" }
"""


def place(source: Path) -> Path:
    """Return where a file is on the site. Those beside docs/ join it, if a page links to them."""
    if source.is_relative_to(DOCS):
        return source.relative_to(DOCS)
    # A README would become the index of its directory.
    return "project" / source.relative_to(ROOT).with_name(source.name.replace("README", "about"))


def stage(source: Path, into: Path) -> None:
    """Copy a file, and those that it links to."""
    target = into / place(source)
    if target.exists():
        return
    target.parent.mkdir(parents=True, exist_ok=True)
    shutil.copyfile(source, target)
    if source.suffix != ".md":
        return

    def follow(link: re.Match[str]) -> str:
        linked = (source.parent / link[1]).resolve()
        if not linked.is_file():
            sys.exit(f"error: {source.relative_to(ROOT)} links to {link[1]}, which is not a file")
        stage(linked, into)
        return f"]({os.path.relpath(into / place(linked), target.parent)}"

    # The second word of a code block is for the tests, unless it is the name of a file.
    text = re.sub(
        r"(?m)^(```+\w+) (\S+\.\w+)$", r'\1 title="\2"', LINK.sub(follow, source.read_text())
    )
    text = text.replace("<details>", "<details markdown>")  # or its content stays raw
    target.write_text(re.sub(r"(?m)^(```+\w+)( \w+)+$", r"\1", text))


def add_routes(staged: Path) -> None:
    """Add the parameters of all routes, and link them. The repository has them only as JSON."""
    (staged / "reference/routes.md").write_text(routes_page())
    api_page = staged / "reference/http-api.md"
    link = "[Routes and their parameters](routes.md) describes each route.\n"
    api_page.write_text(api_page.read_text().replace("<!-- routes -->", f"\n{link}"))


def menu(index: str) -> str:
    """Return the lists of the index as the site's menu, in TOML."""
    parts = re.split(r"(?m)^\*\*(.+)\*\*$", index.partition("\n## ")[0])[1:]
    tabs = ['{ Home = "index.md" }']
    for name, text in zip(parts[::2], parts[1::2], strict=True):
        pages = dict.fromkeys(it for it in LINK.findall(text) if it.endswith(".md"))
        if name != parts[-2]:  # the last list has the pages beside docs/
            pages = {it: None for it in pages if not it.startswith("project/")}
        tabs.append(f"{{ {json.dumps(name)} = {json.dumps(list(pages))} }}")
    return f"[{', '.join(tabs)}]"


def main() -> None:
    """Stage the pages, and build them."""
    with tempfile.TemporaryDirectory() as temporary:
        work = Path(temporary)
        stage(DOCS / "index.md", work / "docs")
        add_routes(work / "docs")
        nav = menu((work / "docs/index.md").read_text())
        (work / "zensical.toml").write_text(f"[project]\nnav = {nav}{LOOK}")
        subprocess.run(
            [sys.executable, "-m", "zensical", "build", "--strict"], cwd=work, check=True
        )
        shutil.rmtree(ROOT / "site", ignore_errors=True)
        shutil.copytree(work / "site", ROOT / "site")
    print("built site/; to read it: python3 -m http.server --bind 127.0.0.1 --directory site")


if __name__ == "__main__":
    main()
