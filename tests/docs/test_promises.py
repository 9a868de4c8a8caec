"""Each promise names its tests, and the tests exist."""

import ast
import re

from support.manual.pages import ROOT

PAGE = (ROOT / "maintainers" / "promises.md").read_text()
NAMED = re.compile(r"^- `([\w/.-]+\.py)::(\w+)`$", re.MULTILINE)


def test_all_promises_name_tests() -> None:
    parts = re.split(r"^## ", PAGE, flags=re.MULTILINE)[1:]
    numbered = [part for part in parts if part[0].isdigit()]
    assert [int(part.partition(".")[0]) for part in numbered] == list(range(1, 18))
    assert [part.splitlines()[0] for part in numbered if not NAMED.search(part)] == []


def test_the_manual_makes_the_promises_that_are_tested() -> None:
    manual = (ROOT / "docs" / "promises.md").read_text()

    promised = re.findall(r"^(\d+\. )\*\*(.+?)\.\*\*", manual, re.MULTILINE)

    assert ["".join(title) for title in promised] == re.findall(r"^## (\d.*)", PAGE, re.MULTILINE)


def test_every_named_test_exists() -> None:
    named = NAMED.findall(PAGE)
    assert len(named) > 20
    missing = []
    for path, name in named:
        tree = ast.parse((ROOT / path).read_text())
        names = {
            node.name
            for node in ast.walk(tree)
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        }
        if name not in names:
            missing.append(f"{path}::{name}")
    assert missing == []
    assert all("test_" in line for line in PAGE.splitlines() if line.startswith("- `tests/"))


def test_every_feature_of_the_five_schedulers_names_a_test():
    page = (ROOT / "maintainers/other-schedulers.md").read_text()
    tables = [part for part in page.split("\n\n") if part.startswith("feature | ")]
    lines = "\n".join(tables).splitlines()
    named = {line.rpartition(" | ")[2].strip("`") for line in lines if " | " in line}
    sources = "".join(path.read_text() for path in (ROOT / "tests").rglob("*.py"))
    assert named - set(re.findall(r"def (test_\w+)", sources)) == {"test", "---"}
