"""Messages, help, names, comments and pages use plain English: these phrases stay out.

The list holds only phrases that are nearly always wrong, each with what to write instead.
"""

import re
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[2]
SUFFIXES = {".py", ".md", ".js", ".ts", ".sql", ".sh", ".html", ".toml"}

AVOID = {
    r"told|tells? (?:of|what|who)": "reports, shows, receives, is notified",
    # Also the name of a system user, as in a crontab line.
    r"(?<!['\"`=])(?<!\* )(?<!as )nobody|somebody|whoever|who may": (
        "no node, another process, the caller, anyone"
    ),
    r"anew|once more": "again",
    r"mend(?:s|ed|ing)?": "fix",
    r"(?<!there )(?:is|are) no (?!longer\b|more\b|less\b|different\b)[\w`]+": "is not a valid ...",
    r"at work": "running",
    r"goes on|go on": "continues",
    r"becomes? of": "what happens to",
    r"ma(?:de|kes?) up for": "caught up, runs late",
    r"good-?bye": "clean shutdown",
    r"stands? (?:here|there|in|twice)|lies? (?:in|before|outside)": "is in",
    r"(?:is|was|are|were) away": "unavailable",
    r"loudly": "with an error",
    r"(?<![`\".])dealt(?![:=])": "assigned, rebalanced",  # the API has a field of this name
    r"asked for": "requested",
    r"of (?:its|their) own|by itself": "its own, automatically",
    r"troubles?|what is wrong": "problem, error",
    r"contradict each other": "can't be combined",
    r"also if": "even if",
    r"needs a look": "needs attention",
}
PHRASES = {
    re.compile(rf"\b(?:{phrase})(?!\w)", re.IGNORECASE): better for phrase, better in AVOID.items()
}
# Attributes and fixtures that several tests share: these names stay.
SHARED_NAMES = re.compile(
    r"\b(?:(?:most_)?at_work|_trouble|stand_in)\b|\.trouble\b|\btrouble(?=: str)"
)


def readable(text: str) -> str:
    """Return the text with the words of identifiers separated by blanks."""
    return SHARED_NAMES.sub("", text).replace("_", " ")


def areas() -> dict[str, list[Path]]:
    packages = [p for p in (ROOT / "src" / "everbell").iterdir() if (p / "__init__.py").exists()]
    folders = [
        *packages,
        *(ROOT / name for name in ("docs", "clients", "examples", "tests")),
    ]
    found = {folder.name: sorted(folder.rglob("*")) for folder in folders}
    found["scripts"] = [*(ROOT / "scripts").iterdir(), *(ROOT / "bench").glob("*.py")]
    found["project"] = [*ROOT.glob("*.md"), ROOT / "Makefile"]
    return found


AREAS = areas()


@pytest.mark.parametrize("area", sorted(AREAS))
def test_no_odd_phrases(area: str) -> None:
    texts = {
        path: readable(path.read_text())
        for path in AREAS[area]
        if path.suffix in SUFFIXES or path.name == "Makefile"
        if path != Path(__file__).resolve() and "node_modules" not in path.parts
    }
    found = [
        f"{path.relative_to(ROOT)}:{text.count(chr(10), 0, hit.start()) + 1}:"
        f" {hit.group()!r}, better: {better}"
        for path, text in texts.items()
        for phrase, better in PHRASES.items()
        for hit in phrase.finditer(text)
    ]
    assert not found, "\n".join(found)
