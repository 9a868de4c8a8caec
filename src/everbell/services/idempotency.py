"""Idempotency keys: repeating a request with the same key does its work only once."""

from everbell.usecases.idempotency import (
    MAX_KEY,
    KeyedRequest,
    KeyReused,
    Plan,
    answered,
    plan,
    record,
)

__all__ = ["MAX_KEY", "KeyReused", "KeyedRequest", "Plan", "answered", "plan", "record"]
