"""Each route and each field of a job has a generator in ``support.life``, or an excuse."""

import ast
import random
from pathlib import Path
from types import SimpleNamespace

from everbell.domain.jobs.kinds import KINDS
from support.life import checker, fields, tables
from support.life.checker.record import Record, User
from support.life.checker.rights import LEVELS
from support.life.plan import OPERATIONS, PACES
from support.life.step import paths_of


def test_each_route_has_a_generator_or_an_excuse():
    generated = {route for operation in OPERATIONS.values() for route in operation.routes} - {"GET"}
    covered = [*generated, *tables.READING, *tables.OF_THE_WORLD, *tables.EXCUSES]

    assert sorted(covered) == sorted(tables.ROUTES)


def test_each_field_has_a_generator_or_an_excuse():
    life = SimpleNamespace(
        world=SimpleNamespace(now=lambda: 1_800_000_000),
        plan=SimpleNamespace(pace=PACES[0], kinds=list(fields.ACTIONS)),
        record=Record(),
        jobs=list,
    )
    draw = fields.Draw(life, random.Random(1), User("root"), None)

    bodies = ({name: value(draw) for name, value in fields.FIELDS.items()} for _ in range(500))
    generated = set().union(*map(paths_of, bodies))

    assert sorted([*generated, *fields.EXCUSES]) == sorted(tables.fields())


def test_the_checker_knows_what_each_kind_takes():
    assert {kind.name: kind.rights for kind in KINDS} == LEVELS


def test_the_checker_imports_nothing_of_everbell():
    imported = set()
    for path in Path(checker.__file__).parent.glob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Import):
                imported.update(alias.name for alias in node.names)
            elif isinstance(node, ast.ImportFrom):
                imported.add(node.module)

    ours = {module for module in imported if module.startswith(("everbell", "support"))}
    assert ours
    assert all(module.startswith("support.life.checker") for module in ours)
