"""Builds an automaton that has a path for each way in which `re` can try to match a pattern.

It is Glushkov's construction: each place of the pattern that reads a character is a position. A set
of characters is a bit mask over a sample alphabet. An assertion about one character is exact, and
so is a possessive repeat of one character. Other assertions may hold or fail.
"""

import re
from dataclasses import dataclass, field
from functools import cache
from re import _compiler, _parser
from re import _constants as op
from typing import NamedTuple

BORDER = 1
"""The bit for the start or the end of the text. The characters have the bits above it."""
ANYTHING = -1
# Letters come first, so that examples are readable. The last ones stand for classes of Unicode.
_SAMPLES = "a0 " + "".join(map(chr, range(127, -1, -1))) + "\xa0é٣€"
_READS_ONE = {op.LITERAL, op.NOT_LITERAL, op.ANY, op.IN}
# A repeat with a higher maximum costs as much as one without a maximum.
_MOST_CHARACTERS = 1000
_MOST_GROUPS = 10
# More optional copies of a repeat show no new ambiguity, and make the analysis slow.
_OPTIONAL_COPIES = 3


class Guard(NamedTuple):
    """What a step needs before and after it. Unless it `is_certain`, it may fail even so.

    `leaves_atomic_group`: such a group takes only one of its ways, so any condition after it may
    fail although another way would meet it.
    """

    before: int = ANYTHING
    after: int = ANYTHING
    is_certain: bool = True
    leaves_atomic_group: bool = False

    def __and__(self, later):
        has_condition = (later.before, later.after) != (ANYTHING, ANYTHING)
        may_fail = self.leaves_atomic_group and has_condition
        return Guard(
            self.before & later.before,
            self.after & later.after,
            self.is_certain and later.is_certain and not may_fail,
            self.leaves_atomic_group or later.leaves_atomic_group,
        )


class Link(NamedTuple):
    """A position at which a fragment begins or ends."""

    position: int
    guard: Guard


class Fragment(NamedTuple):
    """A part of a pattern. `empty` has a guard for each way in which it matches no text."""

    empty: tuple[Guard, ...] = (Guard(),)
    first: tuple[Link, ...] = ()
    last: tuple[Link, ...] = ()


@dataclass
class Position:
    """`atomic_group`: the one around it, if no loop repeats that group; 0 = there is none.

    `ends_group`: that group can end here, so that `re` never tries another way through it.
    """

    characters: int
    followers: list[Link] = field(default_factory=list)
    atomic_group: int = 0
    ends_group: bool = False


class Automaton:
    """The positions of a pattern, and its `whole` fragment."""

    def __init__(self, pattern: str | bytes, flags: int) -> None:
        if isinstance(pattern, bytes):
            pattern, flags = pattern.decode("latin-1"), flags | re.ASCII
        tree = _parser.parse(pattern, flags)
        # The tree has each character, and both ends of each range, as a number.
        codes = {int(number) for number in re.findall(r"\d+", repr(tree))}
        others = "".join(chr(code) for code in sorted(codes) if 127 < code < 0x110000)
        self.alphabet = _SAMPLES + others
        self.any_character = (1 << len(self.alphabet)) - 1 << 1
        self.positions: list[Position] = []
        self._groups = {}
        self._loop_depth = 0
        self.whole = self._sequence(tree, tree.state.flags)

    def read(self, characters: int) -> Fragment:
        """Add a position, and return the fragment that consists of it."""
        self.positions.append(Position(characters))
        links = (Link(len(self.positions) - 1, Guard()),)
        return Fragment((), links, links)

    def join(self, left: Fragment, right: Fragment) -> Fragment:
        """Return the fragment that matches one after the other."""
        self._connect(left, right)
        first = [Link(to, guard & own) for guard in left.empty for to, own in right.first]
        last = [Link(at, own & guard) for at, own in left.last for guard in right.empty]
        # Two equal ways are enough to show an ambiguity.
        empty = [one & other for one in left.empty for other in right.empty]
        empty = [guard for index, guard in enumerate(empty) if empty[:index].count(guard) < 2]
        return Fragment(tuple(empty), (*left.first, *first), (*last, *right.last))

    def loop(self, body: Fragment) -> Fragment:
        """Return the fragment that matches another any number of times."""
        self._connect(body, body)
        return body._replace(empty=(Guard(),))

    def _connect(self, left: Fragment, right: Fragment) -> None:
        for position, leaving in left.last:
            followers = self.positions[position].followers
            followers += [Link(to, leaving & entering) for to, entering in right.first]

    def _sequence(self, nodes, flags) -> Fragment:
        fragment = Fragment()
        for kind, value in nodes:
            fragment = self.join(fragment, self._node(kind, value, flags))
        return fragment

    def _node(self, kind, value, flags) -> Fragment:
        if kind in _READS_ONE:
            return self.read(self._characters([(kind, value)], flags))
        if kind is op.BRANCH:
            branches = [self._sequence(branch, flags) for branch in value[1]]
            return Fragment(*(sum(parts, ()) for parts in zip(*branches, strict=True)))
        if kind is op.SUBPATTERN:
            group, added_flags, removed_flags, body = value
            self._groups[group] = body
            return self._sequence(body, (flags | added_flags) & ~removed_flags)
        if kind is op.GROUPREF:
            same_again = self._sequence(self._groups[value], flags)
            return self.join(Fragment((Guard(is_certain=False),)), same_again)
        if kind in {op.MAX_REPEAT, op.MIN_REPEAT}:
            return self._repeat(*value, flags)
        if kind is op.POSSESSIVE_REPEAT:
            return self._possessive(*value, flags)
        if kind is op.ATOMIC_GROUP:
            return self._atomic(value, flags)
        if kind is op.FAILURE:
            return Fragment(empty=())
        if kind is op.AT:
            return Fragment(self._anchor(value, flags))
        if kind in {op.ASSERT, op.ASSERT_NOT}:
            return self._assertion(*value, flags, is_negated=kind is op.ASSERT_NOT)
        raise NotImplementedError(f"can't analyse {kind}")

    def _repeat(self, least, most, body, flags) -> Fragment:
        is_loop = most > (_MOST_CHARACTERS if self._characters(body, flags) else _MOST_GROUPS)
        self._loop_depth += is_loop
        fragment = Fragment()
        for _ in range(least):
            fragment = self.join(fragment, self._sequence(body, flags))
        rest = self.loop(self._sequence(body, flags)) if is_loop else Fragment()
        self._loop_depth -= is_loop
        for _ in range(0 if is_loop else min(most - least, _OPTIONAL_COPIES)):
            rest = self.join(self._sequence(body, flags), rest)
            rest = rest._replace(empty=(Guard(), *rest.empty))
        return self.join(fragment, rest)

    def _possessive(self, least, most, body, flags) -> Fragment:
        characters = self._characters(body, flags)
        if not characters or most != op.MAXREPEAT:
            return self._atomic([(op.MAX_REPEAT, (least, most, body))], flags)
        no_more = Fragment((Guard(after=~characters),))
        return self.join(self._repeat(least, most, body, flags), no_more)

    def _atomic(self, body, flags) -> Fragment:
        start = len(self.positions)
        fragment = self._sequence(body, flags)
        if not self._loop_depth:
            ends = {position for position, guard in fragment.last if guard == Guard()}
            for number, position in enumerate(self.positions[start:], start):
                position.atomic_group = start + 1
                position.ends_group = number in ends
        return self.join(fragment, Fragment((Guard(leaves_atomic_group=True),)))

    def _anchor(self, anchor, flags) -> tuple[Guard, ...]:
        newline = self._characters(_parser.parse(r"\n"), flags)
        word = self._characters(_parser.parse(r"\w"), flags)
        is_multiline = bool(flags & re.MULTILINE)
        return {
            op.AT_BEGINNING_STRING: (Guard(before=BORDER),),
            op.AT_BEGINNING: (Guard(before=BORDER | newline if is_multiline else BORDER),),
            op.AT_END_STRING: (Guard(after=BORDER),),
            op.AT_END: (Guard(after=BORDER), Guard(after=newline, is_certain=is_multiline)),
            op.AT_BOUNDARY: (Guard(word, ~word), Guard(~word, word)),
            op.AT_NON_BOUNDARY: (Guard(word, word), Guard(~word, ~word)),
        }[anchor]

    def _assertion(self, direction, body, flags, *, is_negated) -> Fragment:
        if characters := self._characters(body, flags):
            allowed = ~characters if is_negated else characters
            return Fragment((Guard(after=allowed) if direction > 0 else Guard(before=allowed),))
        # Looking ahead is a path that leads nowhere. Looking behind has a fixed length.
        first = self._sequence(body, flags).first if direction > 0 else ()
        return Fragment((Guard(is_certain=False),), first)

    def _characters(self, nodes, flags) -> int:
        """Return the characters that match, if the nodes read exactly one; otherwise 0."""
        if len(nodes) != 1 or nodes[0][0] not in _READS_ONE:
            return 0
        kind, value = nodes[0]
        return _matching(kind, tuple(value) if kind is op.IN else value, flags, self.alphabet)


@cache
def _matching(kind, value, flags, alphabet) -> int:
    state = _parser.State()
    state.flags = flags
    pattern = _compiler.compile(_parser.SubPattern(state, [(kind, value)]))
    return sum(1 << match.end() for match in pattern.finditer(alphabet))
