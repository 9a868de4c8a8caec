"""The table of hints for a refused schedule: what people write, and how Everbell spells it.

Each row that matches rewrites the text, from top to bottom. The parser offers the result only if it
is valid. It never accepts the result itself, because a row may have guessed wrong.

A hint keeps the whole meaning, or offers no schedule. So a row may remove only words that it
translates: any other word must stay, and make the result invalid.
"""

import re
from collections.abc import Callable, Iterator
from typing import NamedTuple

from everbell.domain.fields import WEEKDAYS
from everbell.domain.messages import Message, Options, Text
from everbell.domain.schedule.fields import MONTHS
from everbell.domain.schedule.typed_start import day_in_words
from everbell.domain.schedule.words import join_words

TEXT_MAX = 200
"""Longer texts get no hint from this table."""

_Words = str | Callable[[re.Match[str]], str]
_TIME = r"(?:\d{1,2}(?::\d\d)? ?[ap]m|\d{1,2}:\d\d|noon|midnight)"
_TIME_12 = r"(?:\d{1,2}(?::\d\d)? ?[ap]m|noon|midnight)"
_CLEAR_TIME = rf"(?:{_TIME_12}|(?:00|1[3-9]|2\d):\d\d)"
"""A time that a word such as `evening` can't change."""
_AND = r"(?:,? and|,) "
_WEEKDAY = r"(?:mon|tue|wed|thu|fri|sat|sun)(?:day|sday|nesday|rsday|urday)?s?"
_DAYS_AT = rf"(?:on |every )?(?:{_WEEKDAY}(?:-{_WEEKDAY})?|weekdays?|weekends?) at {_TIME}"
_MONTH = f"(?:{'|'.join(MONTHS)})"
_RANK = r"(?:\d{1,2}(?:st|nd|rd|th)|first|second|third|fourth|last)"
_NUMBERS = {"two": 2, "three": 3, "four": 4, "five": 5, "six": 6, "ten": 10, "twelve": 12}
_NUMBERS |= {"fifteen": 15, "twenty": 20, "thirty": 30}
_ZONES = {
    "America/New_York": "eastern est edt et",
    "America/Los_Angeles": "pacific pst pdt pt",
    "Europe/Berlin": "cet cest",
    "UTC": "utc gmt",
}
_ZONE_BY_WORD = {word: zone for zone, words in _ZONES.items() for word in words.split()}
_ZONE_NAME = r"(?:africa|america|asia|atlantic|australia|europe|indian|pacific)/[a-z_/-]{4,30}"


class _Row(NamedTuple):
    """Words that are replaced, and the option that takes over their meaning, if any."""

    pattern: str
    replacement: _Words
    option: _Words = ""
    counts_from_january: bool = False
    """Such a row is left out for a job with a start, whose month must be the first."""


class Respelled(NamedTuple):
    """A schedule in Everbell's words, which may still be invalid, and the options that it needs."""

    text: str
    options: tuple[str, ...]


class LooseStart(NamedTuple):
    """A schedule, and the start that follows it in words that Everbell doesn't read."""

    times: str
    day: str
    """An ISO date, or a placeholder for "tomorrow", which a stored text can't say."""
    clock: str
    """``HH:MM``; "" = the start has no time."""


def _clock(time: str) -> tuple[int, int]:
    """Return the hour and the minute of a ``_TIME``."""
    time = time.lower().replace("noon", "12pm").replace("midnight", "12am")
    hour, _, minute = time.rstrip("apm ").partition(":")
    if time.endswith("m"):
        return int(hour) % 12 + (12 if time.endswith("pm") else 0), int(minute or 0)
    return int(hour), int(minute)


def _from_aws(match: re.Match[str]) -> str:
    """Convert AWS's six fields, which end with the year and count weekdays from 1 for Sunday."""
    minute, hour, day, month, weekday, year = match[1].replace("?", "*").split()
    weekday = "7" if weekday == "L" else re.sub(r"^(\w{1,3})/", r"\1-7/", weekday)
    weekday = re.sub(r"(?<![#/])[1-7]", lambda day: WEEKDAYS[int(day[0]) - 1][:3].upper(), weekday)
    fields = f"{minute} {hour} {day} {month} {weekday}"
    return fields if year == "*" else f"0 {fields} {year}"


def _before_last_day(match: re.Match[str]) -> str:
    """Turn "2 days before the end of the month" into ``0 0 L-2 * *``."""
    hour, minute = _clock(match["time"] or "00:00")
    return f"{minute} {hour} L-{match['days'] or 1} * *"


def _months(names: tuple[str, ...]) -> str:
    return join_words([name.title() for name in names])


def _month_range(match: re.Match[str]) -> str:
    """Turn "at 9am from May to July" into "in May, June and July at 9am"."""
    first = MONTHS.index(match[2].lower())
    count = (MONTHS.index(match[3].lower()) - first) % 12 + 1
    return f" in {_months((MONTHS * 2)[first : first + count])}{match[1] or ''}"


def _every_months(match: re.Match[str]) -> str:
    """Turn "every 6 months" into "the 1st of January and July"."""
    return f"the 1st of {_months(MONTHS[:: int(match[1])])}"


def _in_quarters(match: re.Match[str]) -> str:
    """Turn "last day of each quarter" into "last day of March, June, September and December"."""
    months = MONTHS[2::3] if match[2].lower() == "last" else MONTHS[::3]
    return f"{match[1]} of {_months(months)}"


def _excluded_hours(match: re.Match[str]) -> str:
    """Turn "except between 10pm and 6am" into ``--exclude 22:00-06:00``."""
    times = ("{:02}:{:02}".format(*_clock(time)) for time in re.findall(_TIME, match[0].lower()))
    return f"--exclude {'-'.join(times)}"


def _excluded_days(match: re.Match[str]) -> str:
    """Turn "except on weekends" into ``--exclude sat,sun``."""
    words = match[1].lower().replace("weekend", "sat sun")
    return f"--exclude {','.join(day[:3] for day in re.findall(_WEEKDAY, words))}"


def _around_the_clock(match: re.Match[str]) -> str:
    """Turn "6 hours starting at 02:00" into "6 hours from 02:00 to 01:59"."""
    hour, minute = _clock(match[2])
    last_hour, last_minute = divmod((hour * 60 + minute - 1) % (24 * 60), 60)
    return f"{match[1]} from {hour:02}:{minute:02} to {last_hour:02}:{last_minute:02}"


def _with_half_day(match: re.Match[str]) -> str:
    """Turn "evening at 7" into "evening at 7pm", and "night at 2" into "night at 2am"."""
    part = match[1].lower()
    is_after_midnight = part == "night" and int(match[2]) % 12 < 6
    return match[0] + ("am" if part == "morning" or is_after_midnight else "pm")


_EXCEPT = r",? (?:except|excluding|but not|skipping|skip)(?: on| for)?"
_START = r",? (?:starting|beginning|from)"
# The patterns below stay texts: few commands need a hint, and compiling would slow every start.
_UNSURE = (
    # With several parts, words such as "except on Monday" may belong to one part or to all.
    r";"
    # "monthly starting 2027-03-15" means the 15th. With `--start-at`, it would run on the 1st.
    r"|(?:months|other month|quarter|(?:weekly|monthly|yearly|annually)(?! on ))"
    rf".{{0,200}}{_START}"
    # "quarterly on the last day" means March, June and so on, but the rows begin with January.
    r"|(?:months|other month|quarter|quarterly) on the (?:last|29|30|31)"
    # The half of the day, or the day itself, is unclear: "night at 07:00", "evening at 12".
    rf"|night(?:ly)? at 0[6-9]|evenings? at (?:12|00|[\d:]{{1,5}} ?am)|at midnight{_EXCEPT}"
    # Excluded weekdays would change which days are working days.
    rf"|(?:working |business |work ?)day.{{0,200}}{_EXCEPT} (?:{_WEEKDAY}|weekend)"
)
"""Texts that get no rewritten schedule, because the rows could change their meaning. It is matched
against lower case."""
_NEEDS_OPTIONS = rf"{_EXCEPT} | (?:starting|beginning|from \d{{4}}-)"
_BARE_MONTHS = r"(?i)^every \d\d? months(?= at |$)"
_LOOSE_START = (
    r"(?P<times>.+?),? (?:starting|beginning)(?: on| from)? "
    rf"(?:(?P<day>\d{{4}}-\d\d-\d\d),? (?:at )?(?P<time>{_TIME})"
    rf"|(?:today|tomorrow|(?:next )?{_WEEKDAY})(?:,? (?:at )?(?P<time_alone>{_TIME}))?)"
)
_BETWEEN_SCHEDULES = r"(?i),? and (?:also )?"
_TWO_SCHEDULES = (
    rf"(?:{_TIME}|minutes?|hours?|\*).{{0,60}} and (?:also )?"
    rf"(?:every|each|on|once|daily|hourly|the|weekday|weekend|{_WEEKDAY})s?\b"
)
_RANGE = rf"(?:between ({_TIME}) and|({_TIME}) to) ({_TIME})"
_ROWS = (
    # cron(0 12 ? * 2 *) -> 0 12 * * MON
    _Row(r"^(?:cron\()?(?=(?:\S+ \S+ ){1,2}\? )((?:\S+ ){5}[\d*,/-]+)\)?$", _from_aws),
    _Row(r"\b(tue|wed|thu)(?:s|rs?)\b", r"\1"),  # thurs -> thu
    _Row(r"\bm-f\b", "weekdays"),
    _Row(r"(\d)\.(\d\d ?[ap]m)", r"\1:\2"),  # 9.30am -> 9:30am
    # What belongs into an option. Words after an exception may limit it, so it must end the text.
    _Row(
        # eastern time -> --tz America/New_York
        rf",? (?:in )?({_ZONE_NAME}|{'|'.join(_ZONE_BY_WORD)})(?: time)?(?=[ ,]|$)",
        "",
        lambda match: f"--tz {_ZONE_BY_WORD.get(match[1].lower(), match[1])}",
    ),
    _Row(
        rf"{_EXCEPT} (?:between |(?:from )?(?!{_TIME} and ))"
        rf"(?:{_TIME_12}(?: and | to |-){_TIME_12}|\d\d:\d\d(?: and | to |-)\d\d:\d\d)$",
        "",
        _excluded_hours,
    ),
    _Row(
        rf"{_EXCEPT} ((?:(?:{_WEEKDAY}|weekends?)\b(?:, | and | or )?){{1,6}})"
        rf"(?=(?: at {_TIME})?$)",
        "",
        _excluded_days,
    ),
    _Row(
        rf"{_EXCEPT} (?:public |bank )?holidays(?=(?: at {_TIME})?$)", "", "--exclude @HOLIDAYS.ics"
    ),
    _Row(r",? (?:until|ending)(?: on)? (\d{4}-\d\d-\d\d)", "", r"--end-at \1T23:59:59"),
    _Row(rf"{_START}(?: on| from)? (\d{{4}}-\d\d-\d\d)", "", r"--start-at \1"),
    _Row(
        # or the Friday before -> --on-day-off previous
        r",? or the (?:(friday before|previous (?:working|business) day)"
        r"|monday after|next (?:working|business) day)"
        r"(?: if (?:it|that)(?:'s| is| falls on) a weekend)?$",
        "",
        lambda match: f"--on-day-off {'previous' if match[1] else 'next'}",
    ),
    _Row(r"^(?:now|immediately),? (?:and )?then (?=every )", "", "--run-now"),
    # Other words for the same.
    _Row(rf"\b({'|'.join(_NUMBERS)})\b", lambda match: str(_NUMBERS[match[1].lower()])),
    _Row(r"(\d) ?mins?\b", r"\1 minutes"),
    _Row(r"(\d) ?(?:h|hrs?)\b", r"\1 hours"),
    _Row(r"\bon the half[ -]hour\b", "at :30"),
    _Row(r"\bhalf[ -](?:an )?hour\b", "30 minutes"),
    _Row(r"\bat (?:a )?quarter past\b(?: the hour)?", "at :15"),
    _Row(r"\bat half past\b(?: the hour)?", "at :30"),
    _Row(r"\bat (\d\d?)(?: minutes)? past\b(?: the hour)?", lambda match: f"at :{match[1]:0>2}"),
    _Row(r"\b(?:during|in) (?:business|office|working) hours", "from 09:00 to 17:00 on weekdays"),
    _Row(
        # twice a day at 9am and 5pm -> every day at 9am and 5pm
        # Without such a list of times or days, we can't tell what `twice` means.
        rf"^(?:once|(?:twice|\d times)(?= (?:a day|per day|daily),? at {_TIME}{_AND}{_TIME}"
        rf"| (?:a|per) (?:week|month) on (?:{_WEEKDAY}|the {_RANK}){_AND}))"
        r" (?:an? |per )?(?:daily|(day|hour|week|month|year))\b,?",
        lambda match: f"every {match[1] or 'day'}",
    ),
    _Row(
        r"\b(morning|afternoon|evening|night)(?:s|ly)? at "
        r"(1[0-2]|0?[1-9])(?::\d\d)?\b(?! ?[ap]m|:)",
        _with_half_day,
    ),
    # Monday evening at 7pm -> Monday at 7pm
    _Row(rf"(day) (?:morning|afternoon|evening)(s?)(?= at {_CLEAR_TIME}$)", r"\1\2"),
    _Row(
        # nightly at 2am -> every day at 2am
        rf"^(?:nightly|every (?:night|morning|afternoon|evening))(?=(?: at {_CLEAR_TIME})?$)",
        "every day",
    ),
    _Row(
        # every other Monday -> every 2 weeks on Monday
        rf"^(?:every other|(?:every other week|biweekly|fortnightly) on) ({_WEEKDAY})\b",
        r"every 2 weeks on \1",
    ),
    _Row(r"^(?:at )?(?:the )?end of (?:the |every |each )?month\b", "the last day of the month"),
    _Row(rf"({_WEEKDAY})(?:/| & )(?=[a-z])", r"\1, "),  # mon/wed -> mon, wed
    _Row(r"^every other hour\b", "every 2 hours"),
    _Row(r"^every 1 (day|week)s?(?= at | on )", r"every \1"),
    _Row(r"^every 1 months?$", "monthly"),
    _Row(r"^every (?:12 months|1 years?)$", "yearly"),
    # Another order.
    _Row(r"^(at :\d\d) (every hour)", r"\2 \1"),
    _Row(rf"( (?:[23468]|12) hours),? starting (?:at )?({_TIME})$", _around_the_clock),
    # 9am-5pm -> from 9am to 5pm
    _Row(rf"(?:from )?\b({_TIME})(?: ?- ?| until )({_TIME})", r"from \1 to \2"),
    _Row(
        # minutes on weekdays from 9am to 5pm -> minutes from 9am to 5pm on weekdays
        rf"(minutes|hours?|hourly),? (\D{{3,40}}?),? ((?:from|between) {_TIME} \w{{2,3}} {_TIME})$",
        r"\1 \3 \2",
    ),
    _Row(rf"^({_TIME}(?: and {_TIME})?),? (.{{1,80}})", r"\2 at \1"),  # 9am daily -> daily at 9am
    # Monday 9am -> Monday at 9am
    _Row(rf"\b({_WEEKDAY}|daily|days?|weekdays?|weekends?|month),? ({_TIME})(?! to )", r"\1 at \2"),
    # Monday at 9am and Friday at 5pm -> Monday at 9am; Friday at 5pm
    _Row(rf"^{_DAYS_AT}(?:{_AND}{_DAYS_AT}){{1,6}}$", lambda match: re.sub(_AND, "; ", match[0])),
    _Row(rf"( at {_TIME})?,? (?:from )?({_MONTH}) (?:to|through) ({_MONTH})", _month_range),
    # Months.
    _Row(
        rf"^(?:quarterly|every quarter) on (the {_RANK}(?: day)?)",
        r"\1 of January, April, July and October",
        counts_from_january=True,
    ),
    _Row(r"^(?:quarterly|every quarter)\b", "every 3 months"),
    _Row(r"^every other month\b", "every 2 months"),
    _Row(r"^every ([2346]) months$", r"0 0 1 */\1 *", counts_from_january=True),
    _Row(r"^every ([2346]) months(?! on )", _every_months, counts_from_january=True),
    _Row(
        # last Friday of every other month -> every 2 months on the last Friday
        rf"^(?:on )?(?:the )?({_RANK}(?: day| {_WEEKDAY})?) of every other month\b",
        r"every 2 months on the \1",
    ),
    _Row(
        rf"^((?:on )?(?:the )?(first|1st|last) (?:(?:working |business |week)?day|{_WEEKDAY}))"
        r" of (?:the|each|every) quarter",
        _in_quarters,
    ),
    _Row(r"\bof month\b", "of the month"),
    _Row(
        r"^(?:on )?(?:the )?(?:(?:second|2nd|next)[ -]to[ -]last day|(?P<days>\d\d?) days? before)"
        rf" (?:(?:the end )?of (?:the|each|every) month|month end)(?: at (?P<time>{_TIME}))?$",
        _before_last_day,
    ),
    _Row(
        # second to last Monday -> the Monday before the last Monday
        rf"^(?:on )?(?:the )?(?:(?:second|2nd|next)[ -](?:to[ -])?last|penultimate) ({_WEEKDAY})\b",
        r"the \1 before the last \1",
    ),
    _Row(rf"( (?:after|before) the {_RANK} {_WEEKDAY}) at ", r"\1 of the month at "),
    # Friday the 13th -> every Friday the 13th
    _Row(rf"^(?:on |every )?({_WEEKDAY}),? (?:the )?({_RANK})(?= at |$)", r"every \1 the \2"),
    # 1st and 3rd Monday -> 1st Monday and 3rd Monday
    _Row(rf"^((?:on )?(?:the )?{_RANK}) and ({_RANK}) ({_WEEKDAY})\b", r"\1 \3 and \2 \3"),
    # the 15th at 9am -> the 15th of the month at 9am
    _Row(rf"^((?:on )?(?:the )?{_RANK}(?:(?! of ).){{0,40}}) at ", r"\1 of the month at "),
)


def respell(text: str, start_day: int | None = None) -> Respelled | None:
    """Return a refused text after all rows that match it; None = no row keeps its meaning.

    ``start_day`` is the day of the month on which the job starts; None = it has no start.
    """
    original = " ".join(text.split())
    if re.search(_UNSURE, original.lower()):
        return None
    text = original
    options = []
    for row in _ROWS:
        if row.counts_from_january and start_day:
            continue
        pattern = re.compile(row.pattern, re.IGNORECASE | re.ASCII)
        if row.option and (match := pattern.search(text)):
            options.append(row.option(match) if callable(row.option) else match.expand(row.option))
        # An option translates only the first match.
        text = pattern.sub(row.replacement, text, count=1 if row.option else 0)
    if start_day:
        text = re.sub(_BARE_MONTHS, rf"\g<0> on {day_in_words(start_day)}", text)

    # Options other than the zone could change the meaning. They apply to all parts of a schedule,
    # and to calendar days, so they would cut a range such as 22:00 to 06:00 at midnight.
    is_limited = any(not option.startswith(("--tz", "--run-now")) for option in options)
    if is_limited and (";" in text or _crosses_midnight(text)):
        return None
    return None if text == original else Respelled(text, tuple(options))


def _crosses_midnight(text: str) -> bool:
    match = re.search(_RANGE, text.lower())
    return match is not None and _clock(match[3]) < _clock(match[1] or match[2])


def loose_start(text: str) -> LooseStart | None:
    """Return the parts of a text that ends like ``starting tomorrow at 9am``; None = it doesn't."""
    match = re.fullmatch(_LOOSE_START, " ".join(text.split()), re.IGNORECASE | re.ASCII)
    if match is None:
        return None
    time = match["time"] or match["time_alone"]
    clock = "{:02}:{:02}".format(*_clock(time)) if time else ""
    return LooseStart(match["times"], match["day"] or "YYYY-MM-DD", clock)


def as_two_parts(text: str) -> Iterator[str]:
    """Yield a text with each "and" in turn as ``;``. The results may be invalid."""
    text = " ".join(text.split())
    for match in re.finditer(_BETWEEN_SCHEDULES, text):
        parts = []
        for part in (text[: match.start()], text[match.end() :]):
            respelled = respell(part)
            parts.append(respelled.text if respelled and not respelled.options else part)
        yield "; ".join(parts)


def general_hint(text: str) -> Text:
    """Return the hint for an exception, a start or an "and" that no row translates; "" = none."""
    if not re.search(_NEEDS_OPTIONS, text.lower()):
        if len(text) > TEXT_MAX or ";" in text or not re.search(_TWO_SCHEDULES, text.lower()):
            return ""
        return (
            "join two schedules with `;` instead of `and`, as in `weekdays at 07:00; saturday at"
            " 11:15`; each part needs its days and times"
        )
    return Message(
        t"a schedule names only the days and times to run, as in every hour from 08:00 to 18:00 on"
        t" weekdays; `{Options('--exclude')}` leaves out calendar days or hours, and"
        t" `{Options('--start-at')}` sets a start"
    )
