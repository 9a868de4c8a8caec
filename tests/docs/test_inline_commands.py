"""Every command that a page, a template or a message names is accepted by the real parser.

The commands are parsed, not run. Their subcommands and options must exist, required options must be
there, and no argument may be left over. Values aren't checked, and may be left out.
A "line" is the part of a command after `everbell`, such as `job run NAME --wait`.
"""

import ast
import html
import re

import click
import pytest

from everbell.cli.main import cli
from support.manual.pages import FENCE, PAGES, ROOT

SOURCE = ROOT / "src" / "everbell"
PLACEHOLDER = "X"
"""Stands for a value that a message or a template fills in."""


# --- finding commands -----------------------------------------------------------------------------

IN_BACKTICKS = re.compile(
    r"`(?:[^`]*(?:sudo|manage.py|&&) |\S*/)?"  # may begin with sudo, manage.py, && or a path
    r"everbell ([^`]+)`"
)
AT_END_OF_MESSAGE = re.compile(  # as in "to start a node: everbell start"
    r"(?:: |^)(?:sudo )?everbell (?!scheduler0$)([a-z][^`\n]*)$"
)
IN_CODE_BLOCK = re.compile(
    r"^(?:[$#] |\s*(?:- )?run: )?"  # may begin with a prompt, or the `run:` of a CI step
    r"(?:\S+=\S+ |sudo )*(?:\S*/)?"  # then variables, sudo and a path
    r"everbell (.+)",
    re.MULTILINE,
)


def lines_in_backticks(text):
    for code in re.findall(r"`[^`]+`", text):
        yield from IN_BACKTICKS.findall(" ".join(code.split()))


def lines_in_page(page):
    text = page.read_text()
    for language, options, code in FENCE.findall(text):
        if options.strip() or language in {"text", "yaml"}:  # the others are run, or aren't shell
            yield from IN_CODE_BLOCK.findall(code.replace("\\\n", " "))
    yield from lines_in_backticks(FENCE.sub("", text))


def lines_in_template(template):
    text = re.sub(r"\{\{.*?\}\}", PLACEHOLDER, template.read_text())
    return [html.unescape(it) for it in re.findall(r"<code>(?:sudo )?everbell ([^<{]+)", text)]


def strings_in(node):
    """Yield the strings in a syntax tree. Each field of an f-string becomes the placeholder."""
    if isinstance(node, ast.JoinedStr):
        parts = (it.value if isinstance(it, ast.Constant) else PLACEHOLDER for it in node.values)
        yield "".join(parts)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    else:
        for child in ast.iter_child_nodes(node):
            yield from strings_in(child)


def lines_in_module(path):
    code = path.read_text()
    if "everbell " not in code:
        return
    for text in strings_in(ast.parse(code)):
        yield from lines_in_backticks(text.replace("``", "`"))
        yield from AT_END_OF_MESSAGE.findall(text)


def all_named_commands():
    """Return the file and the line of each command in the pages, templates and modules."""
    pages = [page for page in (*PAGES, ROOT / "CHANGELOG.md") if page.name != "cli.md"]
    found = [(path, line) for path in pages for line in lines_in_page(path)]
    found += [(path, line) for path in SOURCE.rglob("*.html") for line in lines_in_template(path)]
    found += [(path, line) for path in SOURCE.rglob("*.py") for line in lines_in_module(path)]
    return [(path.relative_to(ROOT).as_posix(), line) for path, line in found]


# --- parsing them: each function returns why a command is refused, or "" --------------------------

QUOTED_VALUE = re.compile(r"""("[^"]*"|'[^']*')""")
ALTERNATIVES = re.compile(r"\w\|[\w-]")  # as in once|skip
END_OF_COMMAND = re.compile(r" \d?[<>|&#(]|[,;] |\.$")  # shell syntax, or a sentence's punctuation
OPTIONAL_SUFFIX = re.compile(f"(?<=[a-z]){PLACEHOLDER}$")  # as in f"status{options}"


def problem_of(line):
    line = QUOTED_VALUE.sub(PLACEHOLDER, line)
    if ALTERNATIVES.search(line):
        return "a shell takes the | between alternatives for a pipe"
    command_only = END_OF_COMMAND.split(line)[0]
    words = [OPTIONAL_SUFFIX.sub("", word) for word in command_only.split()]
    return problem_of_words(cli, words, parent=None)


def problem_of_words(command, words, parent):
    context = click.Context(command, parent=parent, **command.context_settings)
    try:
        given, rest, _ = command.make_parser(context).parse_args(list(words))
    except click.BadOptionUsage:
        return ""  # a text may name an option without its value
    except click.UsageError as error:
        return error.format_message()

    if isinstance(command, click.Group):
        return problem_of_subcommand(command, rest, context)
    if words and (missing := missing_options(command, given)):  # the name alone is accepted
        return f"lacks {missing}"
    extra = [word for word in rest if PLACEHOLDER not in word and word != "..."]
    return f"too many arguments: {extra}" if extra and not context.allow_extra_args else ""


def problem_of_subcommand(group, words, context):
    if not words or words[0].isupper() or words[0] == "...":
        return ""  # a text may name only the group, as in `job COMMAND`
    name, *rest = words
    subcommand = group.get_command(context, name)
    if subcommand is None:
        return f"no command {name!r}"
    return problem_of_words(subcommand, rest, parent=context)


def missing_options(command, given):
    required = [it for it in command.params if isinstance(it, click.Option) and it.required]
    return [option.opts[0] for option in required if option.name not in given]


# --- the tests ------------------------------------------------------------------------------------


def test_a_correct_command_in_a_pipeline_is_accepted():
    assert problem_of("job run NAME --wait | tail") == ""


@pytest.mark.parametrize(
    ("line", "named_in_problem"),
    [
        pytest.param("job run NAME --hurry", "--hurry", id="an unknown option"),
        pytest.param("hold release 1 --missed once|skip", "pipe", id="alternatives"),
        pytest.param("node join HOST", "--address", id="a missing option"),
        pytest.param("job hurry NAME", "hurry", id="an unknown subcommand"),
        pytest.param("job get NAME OTHER", "OTHER", id="an extra argument"),
    ],
)
def test_a_wrong_command_is_noticed(line, named_in_problem):
    assert named_in_problem in problem_of(line)


def test_every_named_command_is_accepted():
    commands = all_named_commands()

    refused = [f"{path}: {line}: {why}" for path, line in commands if (why := problem_of(line))]

    assert len(commands) > 400, "the patterns find too few commands"
    assert not refused, "\n".join(refused)
