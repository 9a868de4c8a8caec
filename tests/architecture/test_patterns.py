"""No regular expression backtracks exponentially, and a polynomial one only reads short texts.

`re` holds the interpreter's lock, so a slow match stops the whole node, even in a thread.
To fix a pattern, make a repeat possessive (`\\s*+`), bound it, or say what can't precede it.
"""

import re
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import NamedTuple

import pytest

import everbell
from everbell.domain.schedule.exclude import MAX_ENTRY
from everbell.domain.schedule.parse import MAX_TEXT as MAX_SCHEDULE
from everbell.domain.secrets import lookalikes
from support.patterns.ambiguity import Slowness, slowness
from support.patterns.collect import UnreadablePattern, collect

pytestmark = pytest.mark.linter

ALL_USES = ("match", "fullmatch", "search")
# A quadratic pattern takes about 10 ms on a text of this length.
SHORT = 2000

# The polynomial patterns, each with the limit on its input.
LIMITED = {
    "domain/schedule/exclude.py _weekdays": MAX_ENTRY,
    "domain/schedule/forms.py _DAYS_AND_TIME": MAX_SCHEDULE,
    "domain/schedule/phrases.py _RHYTHM": MAX_SCHEDULE,
    "domain/schedule/phrases.py _TIME_FIRST": MAX_SCHEDULE,
    "domain/secrets/lookalikes.py _SECRETS": lookalikes.SEARCHED,
    "domain/secrets/lookalikes.py _TOKEN": lookalikes.SEARCHED,
}

# Patterns that are linear for a reason that the analysis doesn't see.
_ONE_OPEN_QUOTE = "after a quote that isn't closed, all others are escaped, and so begin no attempt"
LINEAR = {
    "compat/crontab/names.py _WRAPPER": "its repeat of options is possessive, and is entered once",
    "compat/systemd/syntax.py _PIECE": _ONE_OPEN_QUOTE,
    "compat/systemd/syntax.py _WORD": _ONE_OPEN_QUOTE,
    "config/key_lines.py _TOKEN": "it reads only valid files, in which quotes are closed",
}

_PIECES = ("_UNQUOTED", "_IN_", "_WITHOUT_SHELL")
# What calls give to `re` in a variable: all values, or a typical one if there is no list of them.
EXAMPLES = {
    "cli/files/job_file/syntax.py _cause": lambda module: [cause[0] for cause in module._CAUSES],
    "compat/both_days.py month_field": lambda module: [f"{name}[a-z]*" for name in module.MONTHS],
    "compat/systemd/service.py tests": lambda _: ["Condition[A-Za-z]+"],
    "domain/jobs/action_rules.py CHAT": lambda module: [module.CHAT.pattern],
    "domain/rights/access.py _fits": lambda module: [module._as_regex("*a*a*a")],
    "domain/secrets/lookalikes.py _SECRETS": lambda module: [
        secret.pattern for secret in module._SECRETS
    ],
    "domain/shell/words.py _pieces": lambda module: [
        pattern.pattern for name, pattern in vars(module).items() if name.startswith(_PIECES)
    ],
    "executors/notify/chat.py converted": lambda module: [
        service.pasted for service in module.CHAT_SERVICES.values()
    ],
    "stores/postgres/transaction.py __init__": lambda _: [r"\b(r\.)?(wait|waited_us)\b"],
    "stores/restoring.py restarts": lambda _: [
        import_module("everbell.stores.postgres.queries.restoring")._COMMAND,
        import_module("everbell.stores.sqlite.backup")._COMMAND,
    ],
}

# How patterns are used that are passed around. Any other such pattern must be fast in all uses.
PASSED_TO = {
    "compat/crontab/names.py _BEFORE": "match",
    "compat/crontab/names.py _WRAPPER": "match",
    "compat/crontab/parse.py _FIELDS": "match",
    "compat/crontab/parse.py _LONG_FIELDS": "match",
    "domain/jobs/action_rules.py CHAT": "fullmatch",
    "domain/jobs/action_rules.py MAIL": "fullmatch",
    "domain/jobs/action_rules.py WEB": "fullmatch",
    "domain/secrets/lookalikes.py _SECRETS": "search",
    "domain/shell/words.py _QUOTED_WITH_ESCAPES": "match",
}


class SlowPattern(NamedTuple):
    name: str
    use: str
    how: Slowness


@cache
def our_patterns():
    return collect(Path(everbell.__file__).parent, EXAMPLES)


@cache
def slow_patterns():
    slow = []
    for pattern in our_patterns():
        uses = pattern.uses - {None}
        if None in pattern.uses:
            uses |= {PASSED_TO[pattern.name]} if pattern.name in PASSED_TO else set(ALL_USES)
        for use in sorted(uses):
            how = slowness(pattern.text, pattern.flags, use)
            if how is not None:
                slow.append(SlowPattern(pattern.name, use, how))
    return slow


@pytest.mark.slow
def test_no_pattern_is_exponential():
    assert [slow for slow in slow_patterns() if slow.how.growth == "exponential"] == []


def test_a_polynomial_pattern_reads_only_short_texts():
    assert [slow for slow in slow_patterns() if slow.name not in LIMITED | LINEAR] == []
    assert max(LIMITED.values()) <= SHORT


def test_the_lists_name_only_patterns_that_need_it():
    assert (LIMITED | LINEAR).keys() <= {slow.name for slow in slow_patterns()}
    assert (EXAMPLES | PASSED_TO).keys() <= {pattern.name for pattern in our_patterns()}


@pytest.mark.parametrize(
    ("pattern", "use", "growth"),
    [
        (r"(\S+(?:\s*,\s*\S+)*?)(?:\s+at\s+(.+))?", "fullmatch", "exponential"),
        (r"-[A-Za-z]*c[A-Za-z]*|--?[Cc]ommand", "fullmatch", "polynomial"),
        (r"-[A-Zabd-z]*c[A-Za-z]*|--?[Cc]ommand", "fullmatch", None),
        (r"(a*)*b", "match", "exponential"),
        (r"(a+)+", "match", None),
        (r"(a+)+", "fullmatch", "exponential"),
        (r"(a++)+", "fullmatch", None),
        (r"(?>(a+)+)b", "match", None),
        (r"(?>(a+)+b)", "match", "exponential"),
        (r"(?:(?>ab)|a[bc])*d", "match", "exponential"),
        (r"(\d{1,3})+x", "match", "exponential"),
        (r"(ab|[ac]b){1,50}x", "match", "exponential"),
        (r"(?=(a+)+b)", "match", "exponential"),
        (r"(?:ab|Ab)*x", "match", None),
        (r"(?i)(?:ab|Ab)*x", "match", "exponential"),
        (rb"(\xfe+[\xf0-\xff])+x", "match", "exponential"),
        (r"(?:\b\w+\b ?)+x", "match", None),
        (r"(?:\w+ ?)+x", "match", "exponential"),
        (r"\s+", "search", None),
        (r"\s+$", "match", None),
        (r"\s+$", "search", "polynomial"),
        (r"\s++$", "search", "polynomial"),
        (r"(?<!\s)\s+$", "search", None),
        (r"^\s+x", "search", None),
        (r"(?m)^\s+x", "search", "polynomial"),
        (r"\s{1,9}x", "search", None),
        (r"(?:a(?:a*b)?)*", "match", "polynomial"),
        (r"a(?=.*b)", "search", "polynomial"),
        (r"\s*(.*)", "fullmatch", "polynomial"),
        (r"(?s)\s*(.*)", "fullmatch", None),
    ],
)
def test_the_analysis_knows(pattern, use, growth):
    how = slowness(pattern, 0, use)
    assert (how and how.growth) == growth


def patterns_in(source, folder):
    (folder / "module.py").write_text(f"import re\n{source}\n")
    return [(pattern.text, pattern.flags, set(pattern.uses)) for pattern in collect(folder, {})]


@pytest.mark.parametrize(
    ("source", "flags", "uses"),
    [
        (
            "A = re.compile('a', re.I)\nA.match('')\nA.sub('', '')",
            re.IGNORECASE,
            {"match", "search"},
        ),
        ("A = re.compile('a')\nprint(A)", 0, {None}),
        ("def f(text): re.split('a', text, flags=re.S)", re.DOTALL, {"search"}),
        ("Meta(pattern='a')", 0, {"search"}),
    ],
)
def test_each_spelling_is_collected(source, flags, uses, tmp_path):
    assert patterns_in(source, tmp_path) == [("a", flags, uses)]


@pytest.mark.parametrize(
    "source",
    ["def f(a): re.match(a, '')", "from re import sub", "import re as r", "map(re.compile, 'a')"],
)
def test_a_pattern_that_can_not_be_collected_is_an_error(source, tmp_path):
    with pytest.raises(UnreadablePattern):
        patterns_in(source, tmp_path)
