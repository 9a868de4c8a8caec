"""The base classes of immutable records."""

from typing import ClassVar

import msgspec

from everbell.domain.json_values import is_same_json


class Record(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Base of immutable records.

    Those that are made for every run have ``gc=False``: they can't be part of a reference cycle.
    """


class RecordWithJson(Record, frozen=True):
    """Base of records whose ``JSON_FIELDS`` take any JSON value.

    In those fields, ``==`` tells ``0`` from ``false``. So every comparison of two definitions, or
    of two jobs, notices such a change.
    """

    JSON_FIELDS: ClassVar[tuple[str, ...]] = ()

    def __eq__(self, other: object) -> bool:
        if type(other) is not type(self) or not Record.__eq__(self, other):
            return False
        return all(
            is_same_json(getattr(self, name), getattr(other, name)) for name in self.JSON_FIELDS
        )

    def __ne__(self, other: object) -> bool:
        return not self == other  # msgspec has its own, which doesn't call ``__eq__``

    __hash__ = None  # type: ignore[assignment]  # JSON values can't be hashed
