"""Takes the pictures of the dashboard and the terminal for the docs, from ``everbell demo``."""

import io
import os
import re
import subprocess
import sys
import tempfile
import termios
from contextlib import closing, suppress
from pathlib import Path

from rich.console import Console
from rich.text import Text

from support.servers.browser import Demo, chromium

IMAGES = Path(__file__).resolve().parents[1] / "docs/images"
PAGES = {"overview": "", "jobs": "jobs", "job": "jobs/nightly-report", "new-job": "jobs/new"}
# Pictures look the same on every machine that has this font (Debian: fonts-inter).
FONTS = """<fontconfig><include>/etc/fonts/fonts.conf</include>
<alias binding="strong"><family>system-ui</family><prefer><family>Inter</family></prefer></alias>
<match><test qual="all" name="family" compare="not_contains"><string>mono</string></test>
<test qual="all" name="family" compare="not_eq"><string>Menlo</string></test>
<test qual="all" name="family" compare="not_eq"><string>Consolas</string></test>
<edit name="family" mode="prepend" binding="weak"><string>Inter</string></edit></match>
</fontconfig>"""


def on_terminal(demo: Demo, command: str) -> str:
    """Return what a command prints on a terminal with 120 columns."""
    ours, theirs = os.openpty()
    termios.tcsetwinsize(theirs, (50, 120))
    argv, printed = [sys.executable, "-m", "everbell", *command.split()], b""
    with subprocess.Popen(argv, stdout=theirs, env=demo.env | {"TERM": "xterm"}):
        os.close(theirs)
        with suppress(OSError):  # Linux reports the end of the output as an error
            while part := os.read(ours, 4096):
                printed += part
    os.close(ours)
    return printed.decode().replace("\r\n", "\n")


def record_terminal(demo: Demo) -> None:
    """Write a picture of two commands and what they print."""
    console = Console(record=True, width=120, file=io.StringIO())
    for command in ("run list --limit 6", "why nightly-report"):
        console.print(Text.assemble(("$", "bold green"), (f" everbell {command}", "bold")))
        console.print(Text.from_ansi(on_terminal(demo, command)))
    picture = console.export_svg(title="everbell demo")
    # Without the web fonts, it loads nothing from other sites.
    picture = re.sub(r"\s*@font-face {.*?}", "", picture, flags=re.DOTALL)
    (IMAGES / "demo.svg").write_text(picture.replace("Fira Code", "ui-monospace, Menlo, Consolas"))


def main() -> None:
    """Write a picture of each page."""
    with tempfile.TemporaryDirectory() as place:
        fonts = Path(place) / "fonts.conf"
        fonts.write_text(FONTS)
        with (
            chromium(env={**os.environ, "FONTCONFIG_FILE": str(fonts)}) as browser,
            closing(Demo(Path(place), browser)) as demo,
        ):
            size = {"width": 1360, "height": 780}
            page = browser.new_page(storage_state=demo.cookies, viewport=size)
            for name, path in PAGES.items():
                page.goto(demo.url + path)
                page.get_by_text("Checking every planned run").wait_for(state="detached")
                page.locator("#groups:not(:has(small))").wait_for(state="detached")
                page.screenshot(path=IMAGES / f"dashboard-{name}.png")
                print(f"wrote docs/images/dashboard-{name}.png")
            record_terminal(demo)


if __name__ == "__main__":
    main()
