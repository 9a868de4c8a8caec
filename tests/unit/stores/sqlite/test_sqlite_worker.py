"""Calls that wait together share a transaction, and an error stays with its own call."""

from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import apsw
import pytest

from everbell.domain.errors import ConflictError, StoreUnavailable
from everbell.ports.store import Page
from everbell.stores.projects import add_project, list_projects
from everbell.stores.sqlite.connection import open_writer
from everbell.stores.sqlite.queries.shared import run_shared
from everbell.stores.sqlite.worker import Transaction
from support.contracts.making import project


def begun() -> tuple[Transaction, list[str]]:
    """Return transactions on a fresh database, and what is begun and committed on it."""
    db = open_writer(":memory:", synchronous="full", busy_timeout_s=0.1)
    seen: list[str] = []

    def trace(_: Any, sql: str, __: Any) -> bool:
        seen.append(sql)
        return True

    db.exec_trace = trace
    return Transaction(db, ":memory:", write=True), seen


def test_a_group_is_one_transaction_and_a_refusal_undoes_only_itself() -> None:
    transaction, seen = begun()
    names = ["a", "b", "a", "c"]
    answers = transaction.run_group([partial(_add, name) for name in names])
    assert [getattr(it, "name", type(it)) for it in answers] == ["a", "b", ConflictError, "c"]
    assert seen.count("BEGIN IMMEDIATE") == 1
    assert seen.count("COMMIT") == 1
    found, total = transaction.run(lambda sql: run_shared(sql, list_projects, None, Page()))
    assert [it.name for it in found] == ["a", "b", "c"]
    assert total == 3


def test_a_connection_error_rolls_back_the_whole_group() -> None:
    transaction, _ = begun()

    def fail(_: apsw.Cursor) -> None:
        raise apsw.FullError("no space")

    with pytest.raises(StoreUnavailable, match="full"):
        transaction.run_group([partial(_add, "a"), fail])
    _, total = transaction.run(lambda sql: run_shared(sql, list_projects, None, Page()))
    assert total == 0


def test_a_kept_exception_does_not_block_later_commits() -> None:
    transaction, _ = begun()
    kept: list[BaseException] = []

    def half_read(sql: apsw.Cursor) -> None:
        sql.execute("INSERT INTO meta VALUES ('a', '1'), ('b', '2') RETURNING key").fetchone()
        raise KeyError("bug")

    for _ in range(3):
        with pytest.raises(KeyError) as caught:
            transaction.run(half_read)
        kept.append(caught.value)
        transaction.run(partial(_add, f"p{len(kept)}"))
    assert transaction.run(lambda sql: run_shared(sql, list_projects, None, Page()))[1] == 3


def _add(name: str, sql: apsw.Cursor) -> Any:
    return run_shared(sql, add_project, project(name))


def test_a_writer_still_waits_for_others_after_it_emptied_the_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = str(tmp_path / "everbell.db")
    db = open_writer(path, synchronous="full", busy_timeout_s=5)
    transaction, other = Transaction(db, path, write=True), apsw.Connection(path)
    assert transaction.empty_log()
    other.execute("BEGIN IMMEDIATE")
    waiting = Mock(**{"Event.return_value.wait": lambda _s: other.close()})
    monkeypatch.setattr("everbell.stores.sqlite.waiting.threading", waiting)
    assert transaction.run(partial(_add, "a")).name == "a"
    db.close()
