"""Prints texts that the imported release accepts, with their slots.

Each word in the source of that release's parser is tried at each place of some examples, and those
that fit are combined in pairs. So the texts include spellings that no page or test names.
The argument is the greatest distance between the places of a pair.
"""

import ast
import json
import re
import sys
from collections.abc import Iterator
from itertools import combinations_with_replacement, product
from pathlib import Path

from everbell.domain import schedule
from support.schedules.schedule_times import slots_of

_PARSERS = {"cron_parse.py", "durations.py", "forms.py", "phrases.py"}
_NUMBERS = ("1", "2", "05", "15", "30", "2nd", "9am", "9:00", "16:59", ":15", "*", "1-5")
_SEEDS = (
    "0 9 L jan mon",
    "0 */20 2 15W * ? 2027",
    "@daily",
    "@every 1h30m",
    "every 10 seconds",
    "every 1 hour 30 minutes",
    "times 02:00, 14:30",
    "weekly at 02:00",
    "on monday, friday at 10:00 pm",
    "every minute, 1st and 15th of the month",
    "every 4 hours at :15 and :45, 1st to 5th of march",
    "every 10 minutes from 06:00 to 20:59, monday to friday",
    "every 2 hours between 7am and 3pm on weekdays in june",
    "at 9am and noon on the last friday of every month",
    "the 3rd and last working day of the month at 09:00",
    "every 2 weeks on monday at 09:00",
    "every 4 days at 07:00; the 30th or last day of the month at noon",
)


def _grammar_words() -> list[str]:
    """Return the words in the parser's patterns and tables, and some values."""
    words = {"", ",", "feb", "sun", "sundays", *_NUMBERS}
    for path in Path(schedule.__file__).parent.iterdir():
        if path.name not in _PARSERS:
            continue
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Constant) and isinstance(node.value, str):
                is_sentence = len(node.value.split()) > 3 and "(?" not in node.value
                if not is_sentence:
                    words.update(re.findall("@?[a-z]{2,}", node.value))
    return sorted(words)


def _text(tokens: list[str], changes: dict[int, str]) -> str:
    words = [changes.get(place, token) for place, token in enumerate(tokens)]
    return " ".join(filter(None, words)).replace(" ,", ",")


def _variants(seed: str, words: list[str], distance: int) -> Iterator[str]:
    """Yield the texts in which up to two places have another word that fits there, or none."""
    tokens = seed.replace(",", " ,").split()
    fitting = [
        [word for word in (token, *words) if slots_of(_text(tokens, {place: word}))]
        for place, token in enumerate(tokens)
    ]
    for left, right in combinations_with_replacement(range(len(tokens)), 2):
        if right - left <= distance:
            for left_word, right_word in product(fitting[left], fitting[right]):
                yield _text(tokens, {left: left_word, right: right_word})


def accepted_texts(distance: int) -> dict[str, list[list[int]]]:
    """Return the slots of each valid text that was found."""
    words = _grammar_words()
    texts = {text for seed in filter(slots_of, _SEEDS) for text in _variants(seed, words, distance)}
    return {text: slots for text in sorted(texts) if (slots := slots_of(text))}


if __name__ == "__main__":
    print(json.dumps(accepted_texts(int(sys.argv[1]))))
