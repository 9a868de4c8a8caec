"""Which bodies say that a receiver has refused the login."""

import pytest

from everbell.executors.http.oauth.login_errors import is_login_error


@pytest.mark.parametrize(
    "body",
    [
        '{"success":false,"errors":[{"code":"601","message":"Access token invalid"}]}',
        '{"success":false,"errors":[{"code":"602","message":"Access token expired"}]}',
        '{"ok":false,"error":"invalid_auth"}',
        '{"ok":false,"error":"token_revoked"}',
        '{"errors":[{"extensions":{"code":"UNAUTHENTICATED"}}]}',
        '{"errors":[{"message":"Could not verify JWT: JWTExpired"}]}',
        '{"errcode":42001,"errmsg":"access_token expired"}',
        '{"errcode":40001,"errmsg":"invalid credential, access_token is invalid or not latest"}',
        '{"errcode":40014,"errmsg":"invalid access_token"}',
        '{"error":"invalid_token"}',
        "<Code>ExpiredToken</Code>",
        "Your session has expired.",
        "Unauthorized",
    ],
)
def test_an_error_about_the_login_is_recognized(body):
    assert is_login_error(body.encode())


@pytest.mark.parametrize(
    "body",
    [
        "",
        "3 invoices sent, 1 ERROR",
        "ERROR: invalid author",
        "ERROR: the card has expired",
        "deleted 12 expired tokens, 1 ERROR",
        '{"sent": 3, "errors": 1, "unauthorized": 0}',
        '{"errors": 1, "tokenExpired": false}',
    ],
)
def test_a_report_about_work_is_not_taken_for_one(body):
    assert not is_login_error(body.encode())
