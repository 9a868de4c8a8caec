"""Lowers the limit on the failed work that outlasts the history, in every store."""

from everbell.stores import expiry, rows


def keep_failed_work(monkeypatch, count):
    """Let only ``count`` items of each project stay."""
    monkeypatch.setattr(expiry, "KEPT_MAX", count)
    if count == 0:  # no OFFSET can say that
        monkeypatch.setattr(expiry, "_first_kept_us", lambda *_: t"{rows.MAX_ID:sql}")
