"""The audit log: every change that a user requests goes through an audited store."""

from everbell.usecases.audit import audited_store, list_all

__all__ = ["audited_store", "list_all"]
