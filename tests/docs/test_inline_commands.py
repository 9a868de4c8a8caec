"""Every command that a page, a template or a message names is accepted by the real parser."""

import ast
import html
import re

import click
import pytest

from everbell.cli.main import cli
from support.manual.pages import FENCE, PAGES, ROOT

SOURCE = ROOT / "src" / "everbell"
FILLED = "X"
"""Stands for a value that a message fills in."""
QUOTED = re.compile(r"`(?:[^`]*(?:sudo|manage.py|&&) |\S*/)?everbell ([^`]+)`")
AT_THE_END = re.compile(r"(?:: |^)(?:sudo )?everbell (?!scheduler0$)([a-z][^`\n]*)$")
IN_A_BLOCK = re.compile(
    r"^(?:[$#] |\s*(?:- )?run: )?(?:\S+=\S+ |sudo )*(?:\S*/)?everbell (.+)", re.MULTILINE
)


def in_page(page):
    text = page.read_text()
    for block in FENCE.finditer(text):
        if block[2].strip() or block[1] in {"text", "yaml"}:  # the others are run, or aren't shell
            yield from IN_A_BLOCK.findall(block[3].replace("\\\n", " "))
    for code in re.findall(r"`[^`]+`", FENCE.sub("", text)):
        yield from QUOTED.findall(" ".join(code.split()))


def in_template(template):
    text = re.sub(r"\{\{.*?\}\}", FILLED, template.read_text())
    return [html.unescape(it) for it in re.findall(r"<code>(?:sudo )?everbell ([^<{]+)", text)]


def texts(node):
    if isinstance(node, ast.JoinedStr):
        yield "".join(it.value if isinstance(it, ast.Constant) else FILLED for it in node.values)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    else:
        for child in ast.iter_child_nodes(node):
            yield from texts(child)


def in_source(path):
    code = path.read_text()
    for text in texts(ast.parse(code)) if "everbell " in code else ():
        for quoted in re.findall(r"`[^`]+`", text.replace("``", "`")):
            yield from QUOTED.findall(" ".join(quoted.split()))
        yield from AT_THE_END.findall(text)


def problem(line):
    """Return why the parser refuses a command; "" = it doesn't. Values may be left out."""
    line = re.sub(r"""("[^"]*"|'[^']*')""", FILLED, line)
    if re.search(r"\w\|[\w-]", line):
        return "a shell takes the | between alternatives for a pipe"
    words = re.split(r" \d?[<>|&#(]|[,;] |\.$", line)[0].split()
    words = [re.sub(f"(?<=[a-z]){FILLED}$", "", it) for it in words]  # an optional part follows
    command, context = cli, None
    while True:
        context = click.Context(command, parent=context, **command.context_settings)
        try:
            given, rest, _ = command.make_parser(context).parse_args(list(words))
        except click.BadOptionUsage:
            return ""  # a text that names an option without its value
        except click.UsageError as error:
            return error.format_message()
        if not isinstance(command, click.Group):
            required = (it for it in command.params if isinstance(it, click.Option) and it.required)
            if words and (missing := [it.opts[0] for it in required if it.name not in given]):
                return f"lacks {missing}"
            extra = [it for it in rest if FILLED not in it and it != "..."]
            return f"too many arguments: {extra}" if extra and not context.allow_extra_args else ""
        if not rest or rest[0].isupper() or rest[0] == "...":
            return ""
        if (command := command.get_command(context, rest[0])) is None:
            return f"no command {rest[0]!r}"
        words = rest[1:]


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("job run NAME --wait | tail", ""),
        ("job run NAME --hurry", "--hurry"),
        ("hold release 1 --missed once|skip", "pipe"),
        ("backfill nightly", "--from"),
        ("job hurry NAME", "hurry"),
        ("job get NAME OTHER", "OTHER"),
    ],
)
def test_a_wrong_command_is_noticed(line, expected):
    assert bool(problem(line)) == bool(expected)
    assert expected in problem(line)


def test_every_named_command_is_accepted():
    pages = [page for page in (*PAGES, ROOT / "CHANGELOG.md") if page.name != "cli.md"]
    found = [
        (path.relative_to(ROOT).as_posix(), line)
        for paths, read in (
            (pages, in_page),
            (SOURCE.rglob("*.html"), in_template),
            (SOURCE.rglob("*.py"), in_source),
        )
        for path in paths
        for line in read(path)
    ]
    assert len(found) > 400
    wrong = [f"{place}: {line}: {why}" for place, line in found if (why := problem(line))]
    assert not wrong, "\n".join(wrong)
