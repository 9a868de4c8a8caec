"""What belongs in ``ports`` and ``services``, and what the interfaces may use."""

import ast
import re
from graphlib import TopologicalSorter
from pathlib import Path

import grimp

SOURCE = Path(__file__).resolve().parents[2] / "src" / "everbell"
FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


def modules(*packages):
    for package in packages:
        for path in sorted((SOURCE / package).rglob("*.py")):
            yield path.relative_to(SOURCE), ast.parse(path.read_text(encoding="utf-8"))


def test_services_only_export_names_again():
    """Every later release must keep such a name. The code belongs in `usecases`."""
    logic = [
        f"{path}:{it.lineno}"
        for path, tree in modules("services")
        for it in tree.body[1:]
        if not isinstance(it, ast.ImportFrom) and not ast.unparse(it).startswith("__all__ = ")
    ]
    assert logic == []


def test_no_modules_import_each_other_in_a_cycle():
    graph = grimp.build_graph("everbell", cache_dir=None)
    inner = graph.modules - {"everbell"}  # it names its exports for type checkers only
    imports = {name: graph.find_modules_directly_imported_by(name) & inner for name in inner}
    assert len(list(TopologicalSorter(imports).static_order())) > 500


def test_a_subject_has_one_name_in_every_layer():
    """A new folder needs a row in the table of subjects, so that no synonym appears."""
    guide = (SOURCE.parents[1] / "CONTRIBUTING.md").read_text(encoding="utf-8")
    table = guide.partition("### Subjects")[2].partition("###")[0]
    layers = ("cli", "core", "domain", "usecases")
    folders = {it.parent.name for layer in layers for it in SOURCE.glob(f"{layer}/*/__init__.py")}
    modules = {it.stem for layer in layers for it in SOURCE.glob(f"{layer}/*.py")}
    subjects = set(re.findall(r"^`(\w+)` \|", table, re.MULTILINE))
    assert folders <= subjects <= folders | modules


def test_ports_hold_only_protocols_and_their_records():
    """A method of a record may return one expression. Other logic belongs in `core` or `domain`."""
    logic = []
    for path, tree in modules("ports"):
        logic += [f"{path}: {it.name}" for it in tree.body if isinstance(it, FUNCTIONS)]
        for kind in (it for it in tree.body if isinstance(it, ast.ClassDef)):
            is_protocol = any("Protocol" in ast.unparse(base) for base in kind.bases)
            for method in (it for it in kind.body if isinstance(it, FUNCTIONS)):
                body = [it for it in method.body if ast.unparse(it)[0] not in "'\"."]
                if [type(it) for it in body] not in ([], [] if is_protocol else [ast.Return]):
                    logic.append(f"{path}: {kind.name}.{method.name}")
    assert logic == []


def test_the_dashboard_the_api_and_the_bus_never_name_the_store():
    """They call use cases, which check rights. Filters and pages of `ports.store` are records."""
    found = [
        f"{path}:{it.lineno}"
        for path, tree in modules("web", "api", "bus", "serving")
        for it in ast.walk(tree)
        if (isinstance(it, ast.Attribute) and it.attr == "store")
        or (isinstance(it, ast.alias) and it.name.endswith("Store"))
    ]
    assert found == []
