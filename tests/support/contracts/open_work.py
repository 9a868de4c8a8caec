"""Lowers the limit on the failed work that outlasts the history, in every store."""

from everbell.stores import expiry, rows
from everbell.stores.dialect import POSTGRES
from everbell.stores.postgres.queries import days, history


def keep_failed_work(monkeypatch, count):
    """Let only ``count`` items of each project stay."""
    usual = expiry.is_open(POSTGRES)
    monkeypatch.setattr(expiry, "OPEN_MAX", count)
    if count == 0:  # no OFFSET can say that
        monkeypatch.setattr(expiry, "_first_kept_us", lambda *_: str(rows.MAX_ID))

    # PostgreSQL's statements are built when their modules are imported.
    for module, name in ((days, "_TAKE_OPEN_RUNS"), (history, "_PURGE")):
        statement = getattr(module, name).replace(usual, expiry.is_open(POSTGRES))
        monkeypatch.setattr(module, name, statement)
