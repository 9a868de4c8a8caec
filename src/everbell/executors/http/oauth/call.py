"""Sends one request with one token, and reads from the response whether the token was refused."""

import asyncio
from collections.abc import Collection, Mapping
from http import HTTPStatus
from typing import NamedTuple

from everbell.core.secrets.redaction import RedactedWriter
from everbell.domain.run import Outcome
from everbell.domain.stored_sentences import NEW_TOKEN_NOTE
from everbell.executors.http.connections import TokenExpired
from everbell.executors.http.exchange import Exchange, Request
from everbell.executors.http.oauth.held_output import HeldOutput
from everbell.executors.http.oauth.lifetime import Token
from everbell.executors.http.oauth.login_errors import is_login_error
from everbell.executors.http.oauth.pauses import Caller
from everbell.executors.http.oauth.tokens import SharedToken
from everbell.ports.executor import BreaksExpect, OutputSink

_REFUSALS = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)
"""Some gateways respond to an expired token with 403."""
BODY_WAIT_S = 5.0
"""How long a response is held back while its body arrives."""


class Callback(NamedTuple):
    """A request that needs a token, and what its attempt knows about it."""

    request: Request
    sink: OutputSink
    callers: Collection[Caller]
    breaks_expect: BreaksExpect | None = None


class Call:
    """One try of a callback. After ``send``, release its ``output``, or discard the response.

    ``is_token_new``: the token was fetched during this attempt, so it is unlikely to be revoked.
    """

    def __init__(
        self,
        callback: Callback,
        shared: SharedToken,
        token: Token,
        *,
        is_token_new: bool,
        may_repeat: bool,
    ) -> None:
        self._callback = callback
        self._shared = shared
        self._token = token
        self._is_token_new = is_token_new
        self._may_repeat = may_repeat
        self._body_limit = asyncio.timeout(None)
        self._release_timer: asyncio.TimerHandle | None = None
        self._asks_for_login = False
        self._has_broken_expect = False
        self.output = HeldOutput(callback.sink)
        self.should_repeat = False
        """Whether the receiver has refused the token without doing work, and another may help."""

    async def send(self, exchange: Exchange) -> Outcome:
        """Like ``Exchange.send``, with the token."""
        if not self._token.is_valid():  # its fetch was slow
            raise TokenExpired
        request = self._callback.request
        request.authorization = self._token.header
        request.is_token_valid = self._token.is_valid
        request.on_response = self._on_response
        hiding = RedactedWriter(self.output, self._token.redaction)  # a receiver may quote it
        try:
            async with self._body_limit:
                outcome = await exchange.send(request, hiding)
        except TimeoutError:
            assert request.early_outcome is not None  # only the body of a refusal has a limit
            outcome = request.early_outcome
        finally:
            hiding.flush()
            request.on_response = None  # it refers to the request, so neither would be freed
            if self._release_timer is not None:
                self._release_timer.cancel()
        if outcome.state == "succeeded" and self._callback.breaks_expect is not None:
            self._apply_expect(self._callback.breaks_expect, outcome)
        return outcome

    def discard_response(self) -> None:
        """Forget the response, because the request is sent again."""
        self.output.drop()
        if self._has_broken_expect:  # only its words have said that it did no work
            self._callback.sink.write("err", NEW_TOKEN_NOTE)

    def _on_response(self, status: int, headers: Mapping[str, str]) -> None:
        self._asks_for_login = "www-authenticate" in headers
        if not self._callback.request.is_success(status):
            if status in _REFUSALS:
                self._on_refusal(status)
        elif self._callback.breaks_expect is None:
            self._shared.on_accepted(self._callback.callers)
        elif self._may_repeat and not self._is_token_new:
            self.output.hold()
            # A slow body shows that the receiver is working, and people may follow its output.
            loop = asyncio.get_running_loop()
            self._release_timer = loop.call_later(BODY_WAIT_S, self.output.release)

    def _on_refusal(self, status: int) -> None:
        is_replaced = self._shared.on_refused(self._token, self._callback.callers)
        # A 403 for a new token is about the client's rights.
        may_be_token = status == HTTPStatus.UNAUTHORIZED or not self._is_token_new
        self.should_repeat = self._may_repeat and is_replaced and may_be_token
        if self.should_repeat:
            self.output.hold()
            self._body_limit.reschedule(asyncio.get_running_loop().time() + BODY_WAIT_S)

    def _apply_expect(self, breaks_expect: BreaksExpect, outcome: Outcome) -> None:
        callers = self._callback.callers
        if not breaks_expect(outcome, self.output.pieces):
            self._shared.on_accepted(callers)
            return
        self._has_broken_expect = True
        if self._is_token_new:
            return
        if self._asks_for_login or is_login_error(self.output.body()):
            is_replaced = self._shared.on_refused(self._token, callers)
            self.should_repeat = is_replaced and self.output.is_held
        else:
            # Any other response, such as "3 invoices sent, 1 ERROR", may have done work.
            self._shared.on_doubted(self._token)
