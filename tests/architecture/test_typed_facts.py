"""States, reasons, run keys and tags are each read in one place, which other code uses."""

import ast
import re
from functools import cache
from pathlib import Path

import pytest

import everbell
from everbell.domain import stored_sentences
from everbell.domain.jobs import tags
from everbell.domain.runs import states

pytestmark = pytest.mark.linter

SOURCE = Path(everbell.__file__).parent
STATE = "|".join(states.ALL_STATES)
SQL_LIST = re.compile(rf"[(\[]((?:'(?:{STATE})'(?:::text)?(?:, )?){{2,}})[)\]]")
GROUPS = {
    frozenset(group)
    for name, group in vars(states).items()
    if name.isupper() and name != "TRANSITIONS"
}

# Lists of such words that aren't groups of run states.
OTHER_LISTS = {
    "cli/runs/run.py": "the choices of `run cancel --state`",
    "client/records.py": "generated",
    "core/pipelines/advice.py": "states of needed slots",
    "domain/jobs/policies.py": "a stored default, which must never change",
    "domain/pipelines/needs.py": "states of needed slots",
    "telemetry/traces.py": "the status of a span",
    "usecases/health/long_runs.py": "the two rows that an overlap policy writes",
    "web/shared/graph.py": "states of needed slots",
}


@cache
def trees():
    paths = sorted(SOURCE.rglob("*.py"))
    return {str(path.relative_to(SOURCE)): ast.parse(path.read_text()) for path in paths}


def files_with(is_wanted):
    return {name for name, tree in trees().items() if any(map(is_wanted, values_in(tree)))}


def values_in(node):
    """Yield all nodes of a tree, except those of `Literal[...]`, which mypy checks."""
    if isinstance(node, ast.Subscript) and getattr(node.value, "id", "") == "Literal":
        return
    yield node
    for child in ast.iter_child_nodes(node):
        yield from values_in(child)


def is_list_of_states(node):
    if isinstance(node, ast.Constant):
        return isinstance(node.value, str) and bool(SQL_LIST.search(node.value))
    items = node.elts if isinstance(node, ast.Tuple | ast.Set | ast.List) else []
    words = [item.value for item in items if isinstance(item, ast.Constant)]
    return len(words) > 1 and all(word in states.ALL_STATES for word in words)


def compared(node):
    """Return what a node compares, or searches for a prefix or a suffix."""
    if isinstance(node, ast.Compare):
        return [node.left, *node.comparators]
    is_search = isinstance(node, ast.Call) and getattr(node.func, "attr", "").endswith("swith")
    return [node.func.value, *node.args] if is_search else []


def test_only_one_module_has_groups_of_states():
    assert files_with(is_list_of_states) == {"domain/runs/states.py", *OTHER_LISTS}


@pytest.mark.parametrize("pattern", ["postgres/*.sql", "sqlite/migrations/*.sql"])
def test_each_list_of_states_in_a_schema_is_one_of_the_groups(pattern):
    schema = "".join(path.read_text() for path in (SOURCE / "stores").glob(pattern))

    lists = {frozenset(re.findall(r"'(\w+)'", found)) for found in SQL_LIST.findall(schema)}

    # This list is one part of the condition of the index of irregular runs (`stores.health`).
    assert lists - GROUPS <= {frozenset({"lost", "missed", "cancelled"})}
    assert frozenset(states.ACTIVE) in lists


def test_no_rule_compares_the_stored_reason_of_a_run():
    def compares_reason(node):
        return any(ast.unparse(side).endswith("run.reason") for side in compared(node))

    assert files_with(compares_reason) == set()


def test_no_rule_compares_a_stored_sentence():
    # The lines that a node adds to a run's output are filtered by their text.
    lines = {"OWN_LINE_PREFIX", "RESEND_NOTES"}
    sentences = set(filter(str.isupper, vars(stored_sentences))) - lines

    def compares_sentence(node):
        return any(getattr(side, "id", "") in sentences for side in compared(node))

    assert files_with(compares_sentence) == {"domain/stored_sentences.py", "stores/rows.py"}


def test_only_the_decoder_reads_a_trigger_id():
    def reads_trigger_id(node):
        return any(ast.unparse(side).endswith("trigger_id") for side in compared(node))

    assert files_with(reads_trigger_id) == {"domain/runs/keys.py"}


def test_only_one_module_reads_the_tags_that_change_behaviour():
    constants = {
        name: tag for name, tag in vars(tags).items() if name.isupper() and isinstance(tag, str)
    }

    def is_own_tag(node):
        if isinstance(node, ast.Constant):
            return node.value in constants.values()
        return getattr(node, "id", getattr(node, "attr", "")) in constants

    def reads_tag(node):
        sides = compared(node)
        is_about_tags = any(re.search(r"\btags?\b", ast.unparse(side)) for side in sides)
        return is_about_tags and any(is_own_tag(part) for side in sides for part in ast.walk(side))

    # The stores compare a query's filter with `@reboot`, to choose an index.
    with_index = {"stores/postgres/queries/job_lists.py", "stores/sqlite/queries/job_lists.py"}
    assert len(constants) == len(tags.TagFacts._fields)
    assert files_with(reads_tag) == {"domain/jobs/tags.py", *with_index}
