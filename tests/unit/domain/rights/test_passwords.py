"""The rules for passwords, and their hashes."""

import pytest

from everbell.domain.errors import ValidationError
from everbell.domain.rights import passwords

WORDS = "marlin-oak-tumble-"


def refusal(password, name="Sam"):
    try:
        passwords.check(password, name)
    except ValidationError as error:
        [problem] = error.problems
        assert problem.pointer == "/password"
        assert problem.hint[:18] == "use a few unrelate"
        return problem.message
    return ""


@pytest.mark.parametrize("length", [14, 15, 256, 257])
def test_the_length_counts_letters_however_they_were_composed(length):
    said = "" if 15 <= length <= 256 else f"needs 15 to 256 characters, and has {length}"
    assert refusal("e\u0301" + (WORDS * 20)[: length - 1]) == said


@pytest.mark.parametrize("obvious", ["Everbell", "PASSWORD", "qwer", "abcd", "1234", "RENÉ ROTH"])
def test_obvious_parts_and_the_name_add_no_variety(obvious):
    five, name = "!?#%&" * 3, "Rene\u0301 Roth"
    assert refusal(five + obvious, name) == "is too easy to guess"
    assert refusal(five + "+" + obvious, name) == ""
    assert refusal(five + obvious[:3], name) == ""


def test_a_hash_has_owasps_parameters_and_needs_the_password_and_the_pepper():
    stored = passwords.hashed("caf\u00e9", b"s" * 16, b"pepper")
    assert stored.startswith("$argon2id$v=19$m=19456,t=2,p=1$c3Nzc3Nzc3Nzc3Nzc3Nzcw$")
    assert len(stored.rpartition("$")[2]) == 43
    assert passwords.matches("cafe\u0301", stored, b"pepper")
    assert not passwords.matches("cafe", stored, b"pepper")
    assert not passwords.matches("caf\u00e9", stored, b"another")


def test_without_a_hash_the_same_work_is_done(monkeypatch):
    calls = []
    monkeypatch.setattr(passwords, "hashed", lambda *given: calls.append(given))
    assert not passwords.matches("guess", "an invitation", b"pepper")
    assert calls == [("guess", bytes(16), b"pepper")]
