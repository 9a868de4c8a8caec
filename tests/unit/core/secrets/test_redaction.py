"""No value of a secret is kept in what a run wrote."""

import base64
import html
import json
import time
from unittest import mock

import pytest

from everbell.core.attempts.error_reports import _without_secrets
from everbell.core.secrets.redaction import LINE_MAX, RedactedSink, Redaction
from everbell.core.secrets.search import Values
from everbell.core.secrets.secrets import SecretReader
from everbell.domain.jobs.action_rules import read_url
from everbell.domain.jobs.actions import HttpAction, NotifyAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.run import Outcome
from everbell.domain.secrets.lookalikes import without_secrets
from everbell.domain.secrets.references import fill
from everbell.executors.output import BoundedSink
from everbell.executors.process.programs import Program, refusal

KEY = "-----BEGIN KEY-----\nMIIEpAIBAAKCAQEA\n{\n1234567890abcdef\n-----END KEY-----\n"


def kept(values, *pieces, limit=1_000_000):
    sink = RedactedSink(BoundedSink(limit), Redaction(values))
    found = []
    for piece in pieces:
        sink.write("out", piece)
        found += sink.drain()
    found += sink.finish()
    return b"".join(data for _, data in found)


def test_a_value_is_hidden_wherever_it_is_split():
    text = b"token=swordfish; again swordfish\nswordfish"
    for at in range(len(text)):
        assert kept(["swordfish"], text[:at], text[at:]) == b"token=***; again ***\n***"
    assert kept(["swordfish"], *(bytes([one]) for one in text)) == b"token=***; again ***\n***"


@pytest.mark.parametrize("user", [b"an:", b"ann:", b"anna:"])
def test_a_value_is_hidden_in_base64_wherever_it_is_split(user):
    encoded = base64.b64encode(user + b"swordfish>>??")
    text = b"> Authorization: Basic " + encoded + b"\r\n"
    for at in range(len(text)):
        shown = kept(["swordfish>>??"], text[:at], text[at:])
        before, _, after = shown.removeprefix(b"> Authorization: Basic ").partition(b"***")
        assert len(before) <= len(user) * 4 // 3 + 1
        assert len(after.rstrip(b"=\r\n")) <= 1


def test_the_password_of_a_secret_url_is_hidden_in_base64():
    shown = kept(["https://an:swordfish@example.com/"], base64.b64encode(b"an:swordfish"))

    assert shown == base64.b64encode(b"an:") + b"***"


def test_whole_lines_are_passed_on_at_once():
    sink = RedactedSink(BoundedSink(1000), Redaction(["swordfish"]))
    sink.write("out", b"one\ntwo")
    assert sink.drain() == [("out", b"one\n")]
    sink.write("err", b"10 %\r")
    assert sink.drain() == [("err", b"10 %\r")]
    assert sink.total_bytes == 12
    assert not sink.truncated


def test_a_line_without_an_end_is_passed_on_in_parts():
    piece = b"a" * (LINE_MAX // 2) + b"sword"
    got = kept(["swordfish"], *[piece, b"fish"] * 5)
    assert got == (b"a" * (LINE_MAX // 2) + b"***") * 5


@pytest.mark.parametrize(
    "form",
    [
        'a"b/c +é',
        json.dumps('a"b/c +é')[1:-1],
        'a\\"b/c +é',
        "a%22b%2Fc%20%2B%C3%A9",
        "a%22b/c%20%2B%C3%A9",
        "a%22b%2Fc+%2B%C3%A9",
    ],
)
def test_it_is_hidden_in_json_and_in_urls_too(form):
    assert kept(['a"b/c +é\n'], f"<{form}>".encode()) == b"<***>"


def test_lines_of_a_longer_value_are_hidden_each():
    shown = KEY.replace("\n", "\n  ")
    got = kept([KEY], f"key:\n  {shown}\nend 1234567890abcdef!\n".encode()).decode()
    assert "MIIE" not in got
    assert got.count("***") == 5
    assert "{" in got, "a brace alone says nothing"
    assert json.dumps(KEY)[1:-1] not in kept([KEY], json.dumps({"a": KEY}).encode()).decode()


def test_the_longer_of_two_values_is_hidden_as_a_whole():
    assert kept(["sword", "swordfish"], b"swordfish sword") == b"*** ***"


@pytest.mark.parametrize("cut", [5, 6, 8])
def test_the_beginning_of_a_value_at_the_end_of_a_cut_text_is_hidden(cut):
    redaction = Redaction(["swordfish"])
    assert redaction.text("x " + "swordfish"[:cut]) == "x ***"
    assert kept(["swordfish"], b"x " + b"swordfish"[:cut]) == b"x ***"
    assert redaction.text("x swor") == "x swor"
    assert Redaction(["pass"]).text("pa pas") == "pa ***"


def test_errors_and_reasons_are_covered():
    outcome = Outcome(state="failed", error="no swordfish", reason="swordfish is wrong")
    got = Redaction(["swordfish"]).outcome(outcome)
    assert got.error == "no ***"
    assert got.reason == "*** is wrong"
    assert got.state == "failed"


def test_a_result_stays_json():
    sink = RedactedSink(BoundedSink(1000), Redaction(["12345"]))
    sink.write("result", b'{"a": "12345"}')
    sink.write("result", b'{"a": 12345}')
    assert b"".join(data for _, data in sink.finish()) == b'{"a": "***"}"***"'


def test_what_a_tenant_can_choose_costs_little():
    """Fifty secrets that share their beginnings, and output made to look like them."""
    values = [f"{'a' * 4000}{number}" for number in range(50)]
    pieces = [b"a" * 65_536] * 4
    began_s = time.thread_time()

    output = kept(values, *pieces)

    # This takes about 0.2 s. CPU time, unlike the clock, leaves out waiting for a busy machine.
    assert time.thread_time() - began_s < 3
    assert len(output) <= 4 * 65_536


@pytest.mark.parametrize("value", ["s3cr@t#2026", "p@ss w:rd!", "a&b=c/d?e'ü+%41"])
def test_the_form_that_a_callback_sends_is_hidden(value):
    action = HttpAction(url="http://h/x/${secret.A}/y?key=${secret.A}")
    url = fill(Definition(name="j", action=action), {"A": value}).action.url
    sent = read_url(url).raw_path_qs
    for page in (sent, html.escape(sent)):
        assert kept([value], page.encode()) == b"/x/***/y?key=***"


def test_parts_of_a_secret_url_are_hidden():
    url = "https://hooks.example/services/T0KEN123?sig=a%2Fb"
    echo = b"POST /services/T0KEN123?sig=a/b; no /services/T0KEN123; bad T0KEN123 in services\n"
    assert kept([url], echo) == b"POST ***; no ***; bad *** in services\n"
    database = "postgresql://shop:sw%40rdfish@db/production"
    assert kept([database], b"sw@rdfish for production\n") == b"*** for production\n"


async def test_the_urls_of_an_alert_are_hidden_although_they_are_not_secrets():
    to = ("https://hooks.example/services/TOKEN", "tgram://123456789:abcdefg_hijklmnop/7")
    alert = Definition(name="a", action=NotifyAction(to=to))
    redaction = (await SecretReader(None, ()).fill(alert, None)).redaction
    said = "hooks.example: Cannot POST /services/TOKEN, abcdefg_hijklmnop."
    assert redaction.text(said) == "hooks.example: Cannot POST ***, ***."


@pytest.mark.parametrize("lines", [3, 900])
def test_a_value_with_several_lines_is_hidden_as_a_shell_prints_it(lines):
    key = "\n".join(f"SECRET  line {number:04}" for number in range(lines))
    for printed in (" ".join(key.split()), f"KEY={key}", f"+ echo '{key}'"):
        assert b"SECRET" not in kept([key], f"{printed}\n".encode())


@pytest.mark.parametrize("unseen", ["\x1b[01;31m\x1b[K", "\x1b]0;t\x07", "x\b", "\0", "\u200e"])
def test_a_value_is_hidden_if_it_would_be_whole_without_invisible_characters(unseen):
    value, other = "sk_live_12345", "\x1b[32mgreen\x1b[m\r\n"
    for at in range(1, len(value)):
        written = f"error: {value[:at]}{unseen}{value[at:]}\r\n{other}"
        assert Redaction([value]).text(written) == f"error: ***\r\n{other}"


def test_colored_lines_are_searched_together():
    progress = b"\x1b[32m45%\x1b[0m\r\n" * 100
    with mock.patch.object(Values, "spans", autospec=True, side_effect=Values.spans) as search:
        hidden = Redaction(["swordfish"]).data(progress + b"a sword\x1b[1mfish\r\n" + progress)
    assert hidden == progress + b"a ***\r\n" + progress
    assert search.call_count < 10


def test_a_colored_value_with_several_lines_leaves_the_other_lines_in_place():
    output = b"a \x1b[1mone\ntw\x1b[0mo b\nplain\n\x1b[1mlast"
    assert Redaction(["one\ntwo"]).data(output) == b"a ***\n*** b\nplain\n\x1b[1mlast"


def test_the_code_of_a_reason_is_no_secret():
    outcome = Outcome(state="failed", reason="expect")
    assert Redaction(["expected-token"]).outcome(outcome).reason == "expect"


@pytest.mark.parametrize(
    ("url", "part"),
    [
        ("https://ghp_0123456789@example.com/shop.git", "ghp_0123456789"),
        ("HTTPS://example.com/hook/abcdef", "/hook/abcdef"),
    ],
)
def test_a_token_as_the_user_of_a_url_and_the_path_after_capitals_are_hidden(url, part):
    assert Redaction([url]).text(f"refused {part}!") == "refused ***!"


def test_the_applications_data_in_an_event_is_cleaned_under_any_name():
    data = {"trace": "at swordfish", "swordfish": {"type": "swordfish"}}
    event = {"extra": data, "breadcrumbs": {"values": [{"data": data}]}}
    assert "swordfish" not in str(_without_secrets(event, Redaction(["swordfish"]).text))


def test_the_refusal_of_a_long_program_name_does_not_cut_a_secret():
    secret = "swordfish-0123456789"
    name = f"sync {'x' * 80} {secret}"
    error = refusal(Program(name=name, file=name, argv=(name,)), "missing", None, None)
    assert "swordfish" not in Redaction([secret]).text(error.message)


def test_a_reference_is_not_taken_for_a_password():
    line = "sync --token ${secret.shop.api-v2}"
    assert without_secrets(line) == line


@pytest.mark.parametrize(
    ("value", "written"),
    [
        ("".join(map(str, range(1000))), "".join(map(str, range(700)))),
        (KEY, "MIIEpAIBAAKC"),
        ("wJa/lrXUtn/FEMI", "wJa\\/lrXUtn\\/FE"),
        ("wJa/lrXUtn/FEMI", "wJa%2FlrXUtn%2"),
        ("passwörter-123", "passw\\u00f6rter"),
        ("swordfish&chips", "swordfish&chi"),
    ],
    ids=["long", "lines", "json", "inside an escape", "unicode", "like an escape"],
)
def test_each_form_of_a_value_is_hidden_where_a_text_was_cut(value, written):
    redaction = Redaction([value])
    assert redaction.text(f"first\nbad key {written}") == "first\nbad key ***"
    assert redaction.text(f"{written}! and more") == f"{written}! and more"


def test_a_token_in_front_of_a_placeholder_password_is_hidden():
    url = "https://ghp_0123456789abcdefghij:x-oauth-basic@git.example/shop"
    assert kept([url], b"bad ghp_0123456789abcdefghij\n") == b"bad ***\n"


def test_the_applications_own_contexts_in_an_event_have_no_secrets():
    trace = {"trace_id": "00abc12300", "data": {"key": "abc123"}}
    event = {"contexts": {"trace": trace, "shop": {"trace": "key abc123"}}}
    assert _without_secrets(event, Redaction(["abc123"]).text)["contexts"] == {
        "trace": {"trace_id": "00abc12300", "data": {"key": "***"}},
        "shop": {"trace": "key ***"},
    }
