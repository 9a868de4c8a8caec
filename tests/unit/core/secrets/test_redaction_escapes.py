"""A secret stays hidden in the spellings of other languages, however its output is split."""

import html
import json
import os
import random
import shlex
import subprocess
import time
from base64 import encodebytes
from html.entities import codepoint2name, html5
from urllib.parse import quote, quote_plus

import markupsafe
import pytest
from hypothesis import given
from hypothesis import strategies as st

from everbell.core.secrets import search
from everbell.core.secrets.decoding import DecodedCopy, sure_parts
from everbell.core.secrets.escapes import GROWTH_MAX
from everbell.core.secrets.redaction import LINE_MAX, RedactedSink, Redaction
from everbell.executors.output import BoundedSink
from support.effort import EFFORT

VALUES = [
    "wJalrXUtnFEMI/K7MDENG+bPxRfi",
    'pa$$w0rd `x` <a&b> "c" it\'s!z',
    "grüß-€-😀\x1b\tend",
    "a\\n%41&amp;\\\\+ b\\",
    "admin\nhunter2",
]
KEY_LINES = encodebytes(random.Random(1).randbytes(2400)).decode()
KEY = f"-----BEGIN KEY-----\n{KEY_LINES}-----END KEY-----"


def stored(values, *writes):
    """Return what is stored of these writes, if ``values`` are secrets."""
    sink = RedactedSink(BoundedSink(10_000_000), Redaction(values))
    for data in writes:
        sink.write("out", data)
    return b"".join(data for _, data in sink.finish())


def splits(output):
    """Yield the output in each pair of writes, and byte by byte."""
    for position in range(len(output)):
        yield [output[:position], output[position:]]
    yield [bytes([byte]) for byte in output]


def assert_hidden(value, spelled):
    for writes in splits(f"before\n<{spelled}>\nafter".encode()):
        assert stored([value], *writes) == b"before\n<***>\nafter", spelled


@pytest.mark.parametrize("value", VALUES)
def test_a_value_is_hidden_after_each_encoder_of_python(value):
    for spelled in (
        value,
        json.dumps(value)[1:-1],
        json.dumps(value, ensure_ascii=False)[1:-1],
        repr(value)[1:-1],
        ascii(value)[1:-1],
        repr(value.encode())[2:-1],
        quote(value),
        quote_plus(value),
        html.escape(value),
        html.escape(quote(value, safe="&'")),
        value.encode("ascii", "xmlcharrefreplace").decode(),
        str(markupsafe.escape(value)),
        shlex.quote(f" {value} ")[2:-2],
    ):
        assert_hidden(value, spelled)


NODE = """const value = process.env.VALUE
console.log(JSON.stringify(value), encodeURIComponent(value), encodeURI(value))
console.log(new URLSearchParams({v: value}).toString())"""
PROGRAMS = [
    pytest.param(["node", "-e", NODE], "C.UTF-8", marks=pytest.mark.requires("node")),
    pytest.param(
        ["jq", "-nr", "env.VALUE | @json, @uri, @html, @sh"],
        "C.UTF-8",
        marks=pytest.mark.requires("jq"),
    ),
    pytest.param(["jq", "-na", "env.VALUE"], "C.UTF-8", marks=pytest.mark.requires("jq")),
    (["bash", "-c", 'export -p | grep " VALUE="; printf "%q\\n" "$VALUE"'], "C.UTF-8"),
    (["bash", "-c", 'export -p | grep " VALUE="; printf "%q\\n" "$VALUE"'], "C"),
]


def without_framing(output):
    """Remove what the programs print around a value: its name, quotes and white space."""
    return output.replace(b"declare -x VALUE=", b"").replace(b"v=", b"").translate(None, b"\"'$ \n")


@pytest.mark.parametrize(("argv", "locale"), PROGRAMS)
@pytest.mark.parametrize("value", VALUES)
def test_a_value_is_hidden_after_the_encoders_of_other_programs(value, argv, locale):
    env = {"PATH": os.environ["PATH"], "LC_ALL": locale, "VALUE": value}

    output = subprocess.run(argv, env=env, capture_output=True, check=True).stdout

    for writes in splits(output):
        visible = without_framing(stored([value], *writes)).replace(b"*", b"")
        assert visible == b"", output


@pytest.mark.parametrize(
    "spelled",
    [
        r"k\/a+b&c'd",  # PHP's json_encode
        "k/a+b&amp;c&#039;d",  # PHP's htmlspecialchars
        r"k/a+b\u0026c'd",  # Go's encoding/json
        r"k/a\u002Bb\u0026c\u0027d",  # .NET's System.Text.Json
        "k%2fa%2bb%26c%27d",
        "k&sol;a&plus;b&#X26;c&apos;d",
    ],
)
def test_a_value_is_hidden_in_samples_of_other_encoders(spelled):
    assert_hidden("k/a+b&c'd", spelled)


def spellings(character):
    """Yield a character as it is, and with the escapes of JSON, URLs and HTML."""
    number = ord(character)
    units = character.encode("utf-16-be").hex(" ", 2).split()
    yield character
    yield json.dumps(character)[1:-1]
    yield "".join(f"\\u{unit.upper()}" for unit in units)
    yield "".join(f"%{byte:02x}" for byte in character.encode())
    yield quote_plus(character)
    yield f"&#{number};"
    yield f"&#x{number:X};"
    if number in codepoint2name:
        yield f"&{codepoint2name[number]};"


@given(st.text("an41u\\%&;+ '\"\né😀", max_size=10), st.data())
@pytest.mark.system
def test_a_value_is_hidden_if_each_character_has_another_spelling(middle, data):
    value = f"S{middle}Z"
    spelled = [data.draw(st.sampled_from(list(spellings(character)))) for character in value]

    assert_hidden(value, "".join(spelled))


def test_every_split_gives_the_same_result():
    generator = random.Random(2)
    for _ in range(150 * EFFORT):
        values = ["".join(generator.choices("ab\n\r/", k=5)) for _ in range(2)]
        parts = [*values, "a", "b", "\n", "\\n", "%2F", "\\/", values[0][:3]]
        output = "".join(generator.choices(parts, k=10)).encode()
        from_one_write = stored(values, output)

        for writes in splits(output):
            assert stored(values, *writes) == from_one_write, (values, writes)


def test_only_the_beginning_of_a_value_waits():
    sink = RedactedSink(BoundedSink(1000), Redaction(["admin\nhunter2"]))

    sink.write("out", b"starting\nuser admin\n")  # the next line may complete the value
    assert sink.drain() == [("out", b"starting\n")]

    sink.write("out", b"done\n")  # it doesn't
    assert sink.drain() == [("out", b"user admin\ndone\n")]


def test_output_that_only_resembles_a_value_stays():
    output = b"k%2Fa+c k\\/a k%2Ea+b &nothing; \\ud83d \\UFFFFFFFF &#99999999; 100%\n"

    assert stored(["k/a+b"], output) == output


def test_an_escaped_key_is_hidden_in_a_very_long_line():
    spelled = quote(KEY, safe="").encode()
    filler = b"." * (LINE_MAX // 3)
    output = (filler + spelled) * 20
    writes = [output[start : start + 5000] for start in range(0, len(output), 5000)]

    assert stored([KEY], *writes) == (filler + b"***") * 20


def test_a_long_value_is_hidden_when_it_arrives_line_by_line():
    value = "\n".join(f"{number:05}" for number in range(10_000))
    lines = f"<{value}>\n".encode().splitlines(keepends=True)

    assert stored([value], *lines) == b"<***>\n"


def test_no_entity_is_longer_than_the_writer_expects():
    growths = [len(f"&{name}") / len(text.encode()) for name, text in html5.items()]

    assert max(growths) <= GROWTH_MAX


@pytest.mark.parametrize(
    ("values", "output"),
    [
        (["\\" * 4000 + "x"], b"\\" * 65_536),
        ([f"{'a' * 4000}{number}" for number in range(30)], b"%61" * 20_000),
        (["a\n" * 4000 + "x"], b"a\n" * 30_000),
    ],
    ids=["backslashes", "escapes", "lines"],
)
def test_output_that_nearly_matches_everywhere_costs_little(values, output):
    started_s = time.process_time()

    stored(values, output + b"\n")

    assert time.process_time() - started_s < 3  # without the limit on steps, it takes minutes


FEW_STEPS = 500
"""Less than one for each line of these outputs."""
SETTINGS = json.dumps({f"key_{number}": f"{7**number:016x}"[:16] for number in range(60)}, indent=2)


def log_of(escape):
    """Return a web server's log that is full of random bytes, each escaped in this format."""
    generator = random.Random(3)
    queries = ("".join(escape % byte for byte in generator.randbytes(20)) for _ in range(700))
    return "".join(f'GET /announce?h={query} "-" "x" 200\n' for query in queries).encode()


@pytest.mark.parametrize(
    ("value", "output"),
    [
        (SETTINGS, log_of("%%%02X")),
        (SETTINGS, log_of("\\x%02x")),
        (KEY, log_of("\\x%02x")),
        ('{\n "password": "abcdefgh1"\n}', b'{"a":{"b":{}}}\n' * 4000),
    ],
    ids=["url", "bytes", "key", "braces"],
)
def test_output_without_a_value_stays_and_takes_few_steps(value, output, monkeypatch):
    steps = []
    spend = search._Search._spend

    def count_and_spend(self, count):
        steps.append(count)
        spend(self, count)

    monkeypatch.setattr(search._Search, "_spend", count_and_spend)

    assert stored([value], output) == output
    assert sum(steps) < FEW_STEPS


def test_a_value_that_ends_inside_something_like_an_escape_is_hidden():
    assert stored(["hunter2"], b"&hunter2x;") == b"&***x;"
    assert stored(["p/ss&word"], b"p%2Fss&word;") == b"***;"


ESCAPE_PARTS = [*"\\%&;#+ '\"\nnxuU041éÃ\x83😀", "amp;", "u00", "d83d", "U0000", "x41", "ude00"]


def random_parts(generator, count):
    return "".join(generator.choices(ESCAPE_PARTS, k=count))


def random_spelling(generator, character):
    escapes = [*spellings(character), ascii(character)[1:-1], f"\\U{ord(character):08x}"]
    escapes.append("".join(f"\\x{byte:02x}" for byte in character.encode()))
    return generator.choice([character, generator.choice(escapes)])


def test_the_filter_passes_each_spelling_whatever_is_in_front_of_it():
    """Output is only searched for a value if a quick filter finds the value's sure parts in it."""
    generator = random.Random(4)
    for _ in range(3000 * EFFORT):
        value = random_parts(generator, generator.randint(1, 8))
        before = random_parts(generator, 3)
        spelled = "".join(random_spelling(generator, character) for character in value)
        output = before + spelled + random_parts(generator, 2)

        assert DecodedCopy(output.encode()).has_all(sure_parts(value.encode())), (value, output)
