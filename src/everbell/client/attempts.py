"""Decides whether a request that failed is sent again, and which error ends it. No I/O."""

from everbell.client.errors import (
    AnswerLost,
    ApiError,
    ClientError,
    Unreachable,
    VersionMismatch,
    as_answer_lost,
)
from everbell.client.operations import Repeat
from everbell.client.wire import LONGEST_RETRY_AFTER_S, RETRY_CODES

Failure = Unreachable | AnswerLost | ApiError


class Attempts:
    """The failed attempts of one request. ``repeat`` comes from the table of operations."""

    def __init__(self, repeat: Repeat) -> None:
        # Whether the request may be sent again after a lost response. For example, READS may,
        # because it changes nothing, and NEVER may not.
        self._repeat = repeat
        self._was_response_lost = False

    def record(self, failure: Failure) -> None:
        """Remember whether a failed attempt may have taken effect."""
        if _hides_outcome(failure):
            self._was_response_lost = True

    def may_repeat(self, failure: Failure) -> bool:
        """Return whether another attempt after the recorded ``failure`` is safe and may help."""
        if self._was_response_lost and self._repeat is Repeat.NEVER:
            return False
        if not isinstance(failure, ApiError):
            return True
        retry_after_s = failure.retry_after_s or 0.0
        return failure.status in RETRY_CODES and retry_after_s <= LONGEST_RETRY_AFTER_S

    def final_error(self, failure: Failure) -> ClientError:
        """Return the error to raise when the recorded ``failure`` is the last."""
        if not self._was_response_lost or isinstance(failure, AnswerLost):
            return failure
        # The lost attempt of a read has changed nothing, so the server's error needs no warning
        # that the request may have taken effect.
        if self._repeat is Repeat.READS and isinstance(failure, ApiError):
            return failure

        # This error is an AnswerLost, and also has the class of `failure`, so both catch it.
        lost_error = as_answer_lost(failure)
        if isinstance(failure, VersionMismatch):
            # The lost attempt may have changed the version. A program that handles VersionMismatch
            # by reading again would then make its change twice, so raise a plain AnswerLost.
            lost_error = AnswerLost(lost_error.message, hint=lost_error.hint)
        lost_error.__cause__ = failure
        return lost_error


def _hides_outcome(failure: Failure) -> bool:
    """Return whether a response was lost: by this client, a proxy, or the server's database."""
    if not isinstance(failure, ApiError):
        return isinstance(failure, AnswerLost)
    if failure.status == 503:
        # Without a code, the response comes from a proxy.
        return failure.code in {"", "store_unknown_outcome"}
    return failure.status in {502, 504}
