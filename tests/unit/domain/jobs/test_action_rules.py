import pytest
from hypothesis import given
from hypothesis import strategies as st

from everbell.domain.errors import ValidationError
from everbell.domain.jobs.action_rules import read_url, success_test
from everbell.domain.jobs.actions import CommandAction, HttpAction
from everbell.domain.jobs.kinds import action_problems, check_action

GOOD = [
    "http://example.com/?token=${secret.TOKEN}",
    "http://example.com",
    "https://example.com:8443/a%20b?q=1#f",
    "http://localhost:3000/callback",
    "http://my_service:80/",
    "http://127.0.0.1:1/",
    "http://[::1]:8080/x",
    "http://[2001:db8::1]/",
    "http://example.com./",
    "http://bücher.example/",
    "http://1password.com/",
    "http://0xbeef.example/",
    "http://a.b-c.example/@at",
]

BAD = [
    "http://${secret.HOST}/",
    "",
    "example.com",
    "//example.com",
    "ftp://example.com",
    "file:///etc/passwd",
    "gopher://x/",
    "javascript:alert(1)",
    "http://",
    "http:///path",
    "http://:80/",
    "http://?q",
    "http://user@example.com/",
    "http://user:pw@example.com/",
    "http://:@example.com/",
    "http://@example.com/",
    "http://good.example@127.0.0.1/",
    "http://good.example\\@127.0.0.1/",
    "http://exa mple.com/",
    "http://example.com/a b",
    "http://example.com/\r\nX: y",
    "http://example.com/\x00",
    " http://example.com",
    "http://example.com\t",
    "http://127.1/",
    "http://127.0.1/",
    "http://2130706433/",
    "http://0x7f000001/",
    "http://0x7f.1/",
    "http://0x7F.0.0.0x1/",
    "http://0177.0.0.1/",
    "http://127.0.0.01/",
    "http://127.0.0.1./",
    "http://1.2.3.4.5/",
    "http://256.1.1.1/",
    "http://example.0x/",
    "http://example.123/",
    "http://１２７.0.0.1/",
    "http://127。0。0。1/",
    "http://①.1.1.1/",
    "http://ex%61mple.com/",
    "http://%31%32%37.0.0.1/",
    "http://[fe80::1%25eth0]/",
    "http://[fe80::1%eth0]/",
    "http://[::1/",
    "http://[v1.x]/",
    "http://[127.0.0.1]/",
    "http://example.com:0/",
    "http://example.com:00/",
    "http://example.com:99999/",
    "http://example.com:-1/",
    "http://example.com:8o/",
    "http://exam!ple.com/",
    "http://-/",
    "http://a..b/",
    "http://.example.com/",
    "http://" + "a" * 300 + "/",
    "http://example.com/" + "a" * 9000,
]


@pytest.mark.parametrize("url", GOOD)
def test_good(url):
    read_url(url)


@pytest.mark.parametrize("url", BAD)
def test_bad_urls_are_refused_with_a_hint(url):
    with pytest.raises(ValidationError) as caught:
        read_url(url)
    assert caught.value.hint


@given(st.text(max_size=40))
@pytest.mark.system
def test_nothing_but_a_validation_error_comes_out(tail):
    try:
        target = read_url("http://" + tail)
    except ValidationError:
        return
    assert target.raw_host


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("Proxy-Authorization", "x"),
        ("CONTENT-LENGTH", "1"),
        ("transfer-encoding", "chunked"),
        ("Webhook-Id", "x"),
        ("everbell-token", "9"),
        ("Connection", "close"),
        ("", "x"),
        ("a b", "x"),
        ("a:", "x"),
        ("x", "a\r\nb: c"),
        ("x", "a\x00"),
        ("x", "é"),
        ("x\n", "a"),
    ],
)
def test_bad_headers(name, value):
    headers = {"fine": "ok", name: value}
    (found,) = action_problems(HttpAction(url="http://x/", headers=headers))
    assert found.pointer == f"/action/headers/{name}"


@pytest.mark.parametrize(
    ("patterns", "status", "good"),
    [
        (("2xx",), 200, True),
        (("2XX",), 299, True),
        (("2xx",), 300, False),
        (("200-204",), 204, True),
        (("200-204",), 205, False),
        (("404",), 404, True),
        (("404",), 200, False),
        (("2xx", "304"), 304, True),
    ],
)
def test_success(patterns, status, good):
    assert success_test(patterns)(status) is good


@pytest.mark.parametrize(
    "text", ["", "2x", "6xx", "099", "204-200", "200-", "ok", "2xx-3xx", "٢00"]
)
def test_bad_success(text):
    (found,) = action_problems(HttpAction(url="http://x/", success=("2xx", text)))
    assert found.pointer == "/action/success/1"


def test_success_must_name_a_status():
    (found,) = action_problems(HttpAction(url="http://x/", success=()))
    assert found.pointer == "/action/success"


def test_an_error_names_every_problem():
    with pytest.raises(ValidationError, match="not valid: argv has no program") as caught:
        check_action(CommandAction(argv=(), cwd="tmp", env={"1A": "x"}))
    assert [one.pointer for one in caught.value.problems] == [
        "/action/argv",
        "/action/cwd",
        "/action/env/1A",
    ]
