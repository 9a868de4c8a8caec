"""Where jobs refer to secrets, which targets may get them, and what comes out."""

import pytest

from everbell.domain.errors import RefusedError
from everbell.domain.jobs.actions import (
    CommandAction,
    HttpAction,
    PythonAction,
    QueueAction,
    ScriptAction,
)
from everbell.domain.jobs.definition import Definition
from everbell.domain.secrets.references import (
    MAX_REFERENCES,
    escaped,
    fill,
    has_references,
    names_in,
    reference_problems,
    refusal,
)
from everbell.domain.secrets.secrets import key_id, seal, unseal
from everbell.domain.secrets.stored_secret import Secret

KEY, NONCE = b"k" * 32, b"n" * 12
HTTP = HttpAction(url="https://a.example/x")


def job(action, **more):
    return Definition(name="j", action=action, **more)


@pytest.mark.parametrize(
    ("action", "filled"),
    [
        (
            HttpAction(url="https://a.example/", headers={"authorization": "Bearer ${secret.A}"}),
            HttpAction(url="https://a.example/", headers={"authorization": "Bearer x"}),
        ),
        (
            CommandAction(argv=("curl", "-u", "${secret.A}:${secret.B}"), env={"T": "${secret.B}"}),
            CommandAction(argv=("curl", "-u", 'x:"\\ü\n'), env={"T": '"\\ü\n'}),
        ),
        (
            ScriptAction(text="echo ${secret.A}", args=("${secret.A}",), env={"T": "${secret.A}"}),
            ScriptAction(text="echo ${secret.A}", args=("x",), env={"T": "x"}),
        ),
        (
            PythonAction(function="m:f", args=({"a": ["${secret.A}"]},), kwargs={"k": 10**31}),
            PythonAction(function="m:f", args=({"a": ["x"]},), kwargs={"k": 10**31}),
        ),
        (
            QueueAction(driver="d", data={"t": "${secret.A}"}),
            QueueAction(driver="d", data={"t": "x"}),
        ),
    ],
)
def test_references_are_replaced_except_in_script_text(action, filled):
    got = fill(job(action, check=HTTP, data=["${secret.A}", None]), {"A": "x", "B": '"\\ü\n'})
    assert got == job(filled, check=HTTP, data=["x", None])


def test_a_value_cannot_change_a_url():
    url = "https://a.example/hooks/${secret.A}/x?token=${secret.A}&b=1"
    got = fill(job(HttpAction(url=url)), {"A": "T0/b:1?&#%40 ü"}).action.url
    value = "%3F&%23%2540%20%C3%BC"
    in_query = "T0%2Fb%3A1%3F%26%23%2540%20%C3%BC"
    assert got == f"https://a.example/hooks/T0/b:1{value}/x?token={in_query}&b=1"


def test_a_value_is_not_searched_for_references():
    got = fill(job(HTTP, data="${secret.A}${secret.B}"), {"A": "${secret.B}", "B": "b"})
    assert got.data == "${secret.B}b"


def test_all_names_are_found():
    check = CommandAction(argv=("test", "${secret.c}"))
    action = HttpAction(url="https://a.example/${secret.a}", headers={"x": "${secret.b}"})
    assert names_in(job(action, check=check, data={"${secret.d}": 1})) == {"a", "b", "c", "d"}
    assert names_in(job(HTTP, description="${secret.a}", data="$secret.a {secret.b}")) == set()


@pytest.mark.parametrize(
    "text",
    ["${secrets.A}", "${Secret.A}", "${ secret.A}", "${secret.A B}", "${secret.}", "${secret.A"],
)
def test_a_misspelled_reference_is_a_problem(text):
    (found,) = reference_problems(job(HttpAction(url="https://a.example/", headers={"x": text})))
    assert found.pointer == "/action/headers"
    assert text.removesuffix(" B}") in found.message
    assert "${secret.NAME}" in found.hint


@pytest.mark.parametrize("text", ["${secret}", "${secret:-x}", "${SECRET_A}", "${x.secret}", "$"])
def test_similar_syntax_of_other_languages_is_allowed(text):
    assert not list(reference_problems(job(CommandAction(argv=("sh", "-c", text)))))


def test_a_reference_in_the_text_of_a_script_is_a_problem_unless_it_is_javascript():
    text = "echo ${secret.A}"
    (found,) = reference_problems(job(ScriptAction(text=text)))
    assert found.pointer == "/action/text"
    assert "env" in found.hint
    assert not list(reference_problems(job(ScriptAction(text=text, interpreter="node"))))
    assert not list(reference_problems(job(ScriptAction(text=f"#!/usr/bin/env node\n{text}"))))


def test_a_job_has_a_bounded_number_of_references():
    assert not list(reference_problems(job(HTTP, data="${secret.A}" * MAX_REFERENCES)))
    (found,) = reference_problems(job(HTTP, data="${secret.A}" * (MAX_REFERENCES + 1)))
    assert str(MAX_REFERENCES) in found.hint


@pytest.mark.parametrize(
    ("url", "allowed"),
    [
        ("https://a.example/x", True),
        ("https://A.example:8443/x", True),
        ("http://b.example:81/", True),
        ("http://[::1]:9/", True),
        ("http://b.example/", False),
        ("https://a.example.evil/", False),
        ("https://x.a.example/", False),
        ("https://evil/a.example", False),
        ("https://evil/?https://a.example/", False),
        ("https://evil#a.example", False),
    ],
)
def test_only_callbacks_to_its_hosts_get_a_limited_secret(url, allowed):
    limited = Secret(project_id=1, name="A", hosts=("a.example", "b.example:81", "[::1]"))
    assert (refusal(limited, HttpAction(url=url)) == "") is allowed
    assert refusal(Secret(project_id=1, name="A"), HttpAction(url=url)) == ""


@pytest.mark.parametrize(
    "action",
    [
        CommandAction(argv=("curl", "https://a.example/")),
        ScriptAction(text="x"),
        PythonAction(function="m:f"),
        QueueAction(driver="d"),
    ],
)
def test_a_limited_secret_is_never_given_to_anything_else(action):
    limited = Secret(project_id=1, name="A", hosts=("a.example",))
    assert "only callbacks" in refusal(limited, action)
    assert refusal(Secret(project_id=1, name="A"), action) == ""


def test_a_value_is_encrypted_and_bound_to_where_it_belongs():
    plain = Secret(project_id=1, name="A", hosts=("a.example",))
    sealed = seal(KEY, plain, ("uuid", "swordfish"), NONCE)
    assert b"swordfish" not in sealed.sealed
    assert sealed.key_id == key_id(KEY)
    assert sealed.key_id != key_id(b"another")
    assert unseal([b"older", KEY], sealed, "uuid") == "swordfish"
    from msgspec.structs import replace

    for changed, uuid in (
        (sealed, "other"),  # copied to another project
        (replace(sealed, name="B"), "uuid"),
        (replace(sealed, hosts=()), "uuid"),  # its limit lifted by hand
        (replace(sealed, sealed=sealed.sealed[:-1]), "uuid"),
        (replace(sealed, sealed=b""), "uuid"),
    ):
        with pytest.raises(RefusedError, match="damaged or was changed"):
            unseal([b"older", KEY], changed, uuid)
    with pytest.raises(RefusedError, match="encrypted with another key"):
        unseal([b"another"], sealed, "uuid")


@pytest.mark.parametrize("text", ["${secret.name}", "${{ secrets.A }} ${ Secrets.B}", "$${secret."])
def test_escaped_text_arrives_as_it_was_written(text):
    plain = job(HttpAction(url=f"https://a.example/{text}", headers={"x": text}), data=[text])
    stored = escaped(plain)
    assert names_in(stored) == frozenset()
    assert list(reference_problems(stored)) == []
    assert has_references(stored)
    assert fill(stored, {}) == plain
    assert escaped(stored) == stored


def test_a_secret_that_looks_like_an_escape_stays_whole():
    given = job(CommandAction(argv=("x", "$${secret.A} ${secret.!A}")))
    assert fill(given, {"A": "${secret.!}"}).action.argv[1] == "$${secret.!} ${secret.A}"
