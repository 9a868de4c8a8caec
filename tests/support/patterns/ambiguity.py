"""Decides whether a pattern can backtrack for more than linear time.

The criteria are Weber and Seidl's. Time is exponential if one text leads from a state back to it in
two ways. It is polynomial if one text loops at a state, loops at a second state, and also leads
from the first to the second. A loop only counts if the match can still fail there.

The answer errs on the slow side: it ignores the order in which `re` tries alternatives.
"""

from collections import deque
from itertools import product
from typing import Literal, NamedTuple

from support.patterns.automaton import ANYTHING, BORDER, Automaton, Fragment, Guard

Use = Literal["match", "fullmatch", "search"]
"""`search` stands for all calls that try again at the next character, such as `sub`."""


class Slowness(NamedTuple):
    """How the time grows on a text that has `prefix`, then `pump` many times, and doesn't match."""

    growth: Literal["exponential", "polynomial"]
    prefix: str
    pump: str


class State(NamedTuple):
    """A position, and the characters that it may have read; no guard tells these apart."""

    position: int
    read: int


class Step(NamedTuple):
    """A way to the next state, which reads one of the `characters`."""

    to: State
    characters: int
    is_certain: bool


def slowness(pattern: str | bytes, flags: int, use: Use) -> Slowness | None:
    """Return the worst growth of a pattern's time, with an example; None = it is linear."""
    graph = _Graph(Automaton(pattern, flags), use)
    return graph.exponential() or graph.polynomial()


class _Graph:
    """The states that a text can reach, and the steps between them."""

    def __init__(self, automaton: Automaton, use: Use) -> None:
        self._automaton = automaton
        self._positions = automaton.positions
        start = whole = automaton.read(BORDER)
        if use == "search":
            whole = automaton.join(whole, automaton.loop(automaton.read(automaton.any_character)))
        # What follows the positions of the pattern was added here, and belongs to no attempt.
        self._first_added = start.first[0].position
        whole = automaton.join(whole, automaton.whole)
        if use == "fullmatch":
            whole = automaton.join(whole, Fragment((Guard(after=BORDER),)))
        self._ends = whole.last
        self._classes = self._classes_of_guards()
        self._steps: dict[State, list[Step]] = {}
        self._prefixes = {State(self._first_added, BORDER): ""}
        self._explore()
        self._fallible = self._steps.keys() - self._sure_states()

    def _classes_of_guards(self) -> list[int]:
        """Split the characters so that each guard accepts all or none of a class before it."""
        links = [link for position in self._positions for link in position.followers]
        classes = [ANYTHING]
        for before in sorted({link.guard.before for link in (*links, *self._ends)}):
            parts = (whole & part for whole in classes for part in (before, ~before))
            classes = [part for part in parts if part]
        return classes

    def _explore(self) -> None:
        waiting = deque(self._prefixes)
        while waiting:
            state = waiting.popleft()
            steps = self._steps[state] = []
            followers = self._positions[state.position].followers
            for (position, guard), class_ in product(followers, self._classes):
                to = State(position, self._positions[position].characters & class_)
                if guard.before & state.read and (characters := to.read & guard.after):
                    is_certain = guard.is_certain and not guard.leaves_atomic_group
                    steps.append(Step(to, characters, is_certain))
                    if to not in self._prefixes:
                        self._prefixes[to] = self._prefixes[state] + self._example(characters)
                        waiting.append(to)

    def _sure_states(self) -> set[State]:
        """Return the states from which the attempt succeeds, whatever text follows."""
        sure = {state for state in self._steps if state.position < self._first_added}
        while failing := {state for state in sure if not self._always_continues(state, sure)}:
            sure -= failing
        return sure

    def _always_continues(self, state: State, sure: set[State]) -> bool:
        accepted = 0
        for position, guard in self._ends:
            if position == state.position and guard.is_certain and guard.before & state.read:
                accepted |= guard.after
        for step in self._steps[state]:
            if step.is_certain and step.to in sure:
                accepted |= step.characters
        return not (self._automaton.any_character | BORDER) & ~accepted

    def exponential(self) -> Slowness | None:
        """Find a state with two loops for one text."""
        states = {state for state in self._fallible if not self._ends_group(state)}
        for state, loop in self._loops(states).items():

            def moves(walk, loop=loop):
                one, other, has_parted = walk
                for step, other_step in product(self._steps[one], self._steps[other]):
                    if step.to in loop and other_step.to in loop:
                        after = (step.to, other_step.to, has_parted or step is not other_step)
                        yield after, step.characters & other_step.characters

            if pump := self._shortest_text((state, state, False), (state, state, True), moves):
                return Slowness("exponential", self._prefixes[state], pump)
        return None

    def polynomial(self) -> Slowness | None:
        """Find two loops that can share the repetitions of one text in many ways."""
        early_loops = self._loops(set(self._steps))
        late_loops = self._loops(self._fallible)
        for early, late in product(early_loops, late_loops):
            if early == late or not early.read & late.read or self._is_cut_off(early, late):
                continue

            def moves(walk, early_loop=early_loops[early], late_loop=late_loops[late]):
                early_steps = [step for step in self._steps[walk[0]] if step.to in early_loop]
                late_steps = [step for step in self._steps[walk[2]] if step.to in late_loop]
                for one, other in product(early_steps, late_steps):
                    if shared := one.characters & other.characters:
                        for between in self._steps[walk[1]]:
                            yield (one.to, between.to, other.to), shared & between.characters

            if pump := self._shortest_text((early, early, late), (early, late, late), moves):
                return Slowness("polynomial", self._prefixes[early], pump)
        return None

    def _ends_group(self, state: State) -> bool:
        return self._positions[state.position].ends_group

    def _is_cut_off(self, early: State, late: State) -> bool:
        """Return whether an atomic group keeps `re` from going back into the early loop."""
        group = self._positions[early.position].atomic_group
        is_in_same_group = group == self._positions[late.position].atomic_group
        return bool(group) and (not is_in_same_group or self._ends_group(late))

    def _loops(self, states: set[State]) -> dict[State, set[State]]:
        """Return the states that lie on a loop among these, each with all states of its loops."""
        reached = {state: self._reached(state, states) for state in sorted(states)}
        return {
            state: {other for other in others if state in reached[other]}
            for state, others in reached.items()
            if state in others
        }

    def _reached(self, start: State, states: set[State]) -> set[State]:
        reached = set()
        waiting = [start]
        while waiting:
            new = {step.to for step in self._steps[waiting.pop()] if step.to in states} - reached
            reached |= new
            waiting += new
        return reached

    def _shortest_text(self, start, goal, moves) -> str:
        """Return a text that takes several walks at once to their goal; "" = there is none."""
        texts = {start: ""}
        waiting = deque(texts)
        while waiting and goal not in texts:
            walk = waiting.popleft()
            for after, characters in moves(walk):
                if characters and after not in texts:
                    texts[after] = texts[walk] + self._example(characters)
                    waiting.append(after)
        return texts.get(goal, "")

    def _example(self, characters: int) -> str:
        lowest_bit = characters & -characters
        return self._automaton.alphabet[lowest_bit.bit_length() - 2]
