"""Collects the regular expressions of a package from its source, with the ways they are used."""

import ast
import importlib
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from types import ModuleType
from typing import NamedTuple

from support.patterns.ambiguity import Use

_USES: dict[str, Use] = {"match": "match", "fullmatch": "fullmatch"}
_USES |= dict.fromkeys(("search", "sub", "subn", "split", "findall", "finditer"), "search")
_FLAGS_INDEX = {"compile": 1, "split": 3, "sub": 4, "subn": 4}
"""Where the functions of `re` take their flags; the others take them at index 2."""
_MENTIONS_PATTERNS = re.compile(r"\bre\b|pattern=")

Examples = Mapping[str, Callable[[ModuleType], Iterable[str]]]
"""By `Pattern.name`, the patterns of a call that builds them from local variables."""


class Pattern(NamedTuple):
    """`name` is the file, and the constant or the function that has the pattern.

    `uses` has None if the pattern is passed around, so that the source doesn't show each use.
    """

    name: str
    text: str | bytes
    flags: int
    uses: frozenset[Use | None]


class UnreadablePattern(Exception):
    """The source has a pattern whose text or use is unknown."""


def collect(package: Path, examples: Examples) -> list[Pattern]:
    """Return the patterns of all calls of `re`, and of all arguments named `pattern`."""
    sources = {path: path.read_text() for path in sorted(package.rglob("*.py"))}
    return [
        pattern
        for path, source in sources.items()
        if _MENTIONS_PATTERNS.search(source)
        for pattern in _Module(package, path, sources, examples).patterns()
    ]


class _Module:
    def __init__(self, package, path, sources, examples: Examples) -> None:
        self._file = path.relative_to(package).as_posix()
        parts = path.relative_to(package.parent).with_suffix("").parts
        self._import_name = ".".join(parts).removesuffix(".__init__")
        self._source = sources[path]
        self._sources = sources
        self._examples = examples
        self._tree = ast.parse(self._source)
        self._parents = {}

    def patterns(self) -> Iterator[Pattern]:
        for node in ast.walk(self._tree):
            self._parents |= dict.fromkeys(ast.iter_child_nodes(node), node)
            self._refuse_other_spellings(node)
            if isinstance(node, ast.keyword) and node.arg == "pattern":
                yield from self._evaluated(node.value, None, {"search"})  # as msgspec does
            elif isinstance(node, ast.Call) and (function := _function_of_re(node.func)):
                index = _FLAGS_INDEX.get(function, 2)
                flags = [keyword.value for keyword in node.keywords if keyword.arg == "flags"]
                flags += node.args[index : index + 1]
                uses = self._uses_of(node) if function == "compile" else {_USES[function]}
                yield from self._evaluated(node.args[0], flags[0] if flags else None, uses)

    def _refuse_other_spellings(self, node) -> None:
        is_renamed = isinstance(node, ast.alias) and node.name == "re" and node.asname
        is_imported = isinstance(node, ast.ImportFrom) and node.module == "re"
        is_passed_on = _function_of_re(node) and getattr(self._parents[node], "func", 0) is not node
        if is_renamed or is_imported or is_passed_on:
            raise UnreadablePattern(f"{self._file}:{node.lineno}: write re.FUNCTION(PATTERN, ...)")

    def _evaluated(self, text_node, flags_node, uses) -> Iterator[Pattern]:
        name = f"{self._file} {self._owner(text_node)}"
        try:
            texts = [self._value(text_node)]
        except NameError:
            if name not in self._examples:
                raise UnreadablePattern(f"{name}: make it a constant, or add examples") from None
            texts = self._examples[name](importlib.import_module(self._import_name))
        try:
            flags = 0 if flags_node is None else self._value(flags_node)
        except NameError:
            flags = re.IGNORECASE  # the most ambiguous
        return (Pattern(name, text, int(flags), frozenset(uses)) for text in texts)

    def _value(self, node):
        """Evaluate an expression among the module's constants. Raises NameError."""
        names = {name.id for name in ast.walk(node) if isinstance(name, ast.Name)}
        if names & self._variables_around(node):
            raise NameError
        module = vars(importlib.import_module(self._import_name)) if names - {"re"} else {}
        return eval(compile(ast.Expression(node), self._file, "eval"), {"re": re, **module})

    def _ancestors(self, node) -> Iterator[ast.AST]:
        while node := self._parents.get(node):
            yield node

    def _variables_around(self, node) -> set[str]:
        """Return the names that the functions around a node bind, which hide constants."""
        functions = [outer for outer in self._ancestors(node) if hasattr(outer, "returns")]
        inner = [inner for function in functions for inner in ast.walk(function)]
        stored = [name for name in inner if isinstance(getattr(name, "ctx", None), ast.Store)]
        arguments = {argument.arg for argument in inner if isinstance(argument, ast.arg)}
        return arguments | {name.id for name in stored if isinstance(name, ast.Name)}

    def _owner(self, node) -> str:
        """Return the name of the function around a node, or else of what it is assigned to."""
        ancestors = list(self._ancestors(node))
        functions = [outer.name for outer in ancestors if hasattr(outer, "returns")]
        return functions[-1] if functions else next(filter(None, map(_target, ancestors)), "")

    def _uses_of(self, call) -> set[Use | None]:
        """Return the uses of the pattern that a call of `re.compile` returns."""
        name = _target(self._parents[call])
        if not name.isidentifier():
            return {None}
        is_private = name.startswith("_")
        users = [self._source] if is_private else self._users_of(name)
        uses = set()
        for source in users:
            tree = self._tree if source is self._source else ast.parse(source)
            for node in ast.walk(tree):
                if any(_is_read(child, name) for child in ast.iter_child_nodes(node)):
                    method = getattr(node, "attr", "")
                    if method != "pattern":
                        uses.add(_USES.get(method))
        return uses or {None}

    def _users_of(self, name: str) -> list[str]:
        last_part = self._import_name.rpartition(".")[2]
        word = re.compile(rf"\b{name}\b")
        others = (text for text in self._sources.values() if name in text and last_part in text)
        return [self._source, *filter(word.search, others)]


def _function_of_re(node) -> str:
    is_of_re = isinstance(node, ast.Attribute) and getattr(node.value, "id", "") == "re"
    return node.attr if is_of_re and node.attr in {"compile", *_USES} else ""


def _target(node) -> str:
    if isinstance(node, ast.Assign):
        return ast.unparse(node.targets[0])
    return ast.unparse(node.target) if isinstance(node, ast.AnnAssign) else ""


def _is_read(node, name: str) -> bool:
    is_named = name in {getattr(node, "id", ""), getattr(node, "attr", "")}
    return is_named and isinstance(node.ctx, ast.Load)
