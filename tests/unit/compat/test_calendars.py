"""Holidays from iCalendar files."""

from datetime import date

import pytest

from everbell.compat.calendars import CalendarError, read_holidays

TODAY = date(2027, 3, 1)
GOOGLE = "PRODID:-//Google Inc//Google Calendar 70.9054//EN\nX-WR-TIMEZONE:America/New_York"
OUTLOOK = """\
PRODID:-//Microsoft Corporation//Outlook 16.0 MIMEDIR//EN
BEGIN:VTIMEZONE
TZID:W. Europe Standard Time
BEGIN:STANDARD
DTSTART:16011028T030000
RRULE:FREQ=YEARLY;BYDAY=-1SU;BYMONTH=10
TZOFFSETFROM:+0200
TZOFFSETTO:+0100
END:STANDARD
BEGIN:DAYLIGHT
DTSTART:16010325T020000
RRULE:FREQ=YEARLY;BYDAY=-1SU;BYMONTH=3
TZOFFSETFROM:+0100
TZOFFSETTO:+0200
END:DAYLIGHT
END:VTIMEZONE"""
OTHER = "PRODID:-//Mozilla.org/NONSGML Mozilla Calendar V1.1//EN"
TOKYO = "VALUE=DATE;TZID=Asia/Tokyo"
BERLIN = 'TZID="W. Europe Standard Time"'
DAY = "DTSTART;VALUE=DATE:20270501"
ALL_DAY = "X-MICROSOFT-CDO-ALLDAYEVENT:TRUE"


def calendar(*events, head=GOOGLE):
    inside = "".join(f"BEGIN:VEVENT\nUID:a\nSUMMARY:Fête\n{it}\nEND:VEVENT\n" for it in events)
    return f"BEGIN:VCALENDAR\n{head}\n{inside}END:VCALENDAR\n".replace("\n", "\r\n")


@pytest.mark.parametrize(
    ("head", "events", "entries"),
    [
        (GOOGLE, [DAY, DAY, "DTSTART;VALUE=DATE:20270704"], "2027-05-01 2027-07-04"),
        (GOOGLE, [f"{DAY}\nDTEND;VALUE=DATE:20270502"], "2027-05-01"),
        (GOOGLE, [f"{DAY}\nDTEND;VALUE=DATE:20270501"], "2027-05-01"),
        (GOOGLE, [f"{DAY}\nDURATION:P3D"], "2027-05-01..2027-05-03"),
        (GOOGLE, ["DTSTART:20271224\nDTEND:20280103"], "2027-12-24..2028-01-02"),
        (GOOGLE, [DAY, "DTSTART:20270502\nSTATUS:CANCELLED", "DTSTART:20250101"], "2027-05-01"),
        (
            GOOGLE,
            ["DTSTART:20271224T170000Z\nDTEND:20271224T230000Z"],
            "2027-12-24T12:00:00-05:00..2027-12-24T18:00:00-05:00",
        ),
        (
            GOOGLE,
            [
                f"{DAY}\nRRULE:FREQ=YEARLY;COUNT=4\nEXDATE;VALUE=DATE:20280501",
                "RECURRENCE-ID;VALUE=DATE:20290501\nDTSTART;VALUE=DATE:20290430",
            ],
            "2027-05-01 2029-04-30 2030-05-01",
        ),
        (
            OUTLOOK,
            [f"DTSTART;{BERLIN}:20271224T000000\nDTEND;{BERLIN}:20271227T000000\n{ALL_DAY}"],
            "2027-12-24..2027-12-26",
        ),
        (OUTLOOK, [f"DTSTART:20271223T230000Z\nDTEND:20271224T230000Z\n{ALL_DAY}"], "2027-12-24"),
        (
            OUTLOOK,
            [f"DTSTART;{BERLIN}:20270701T220000\nDTEND;{BERLIN}:20270702T020000"],
            "2027-07-01T22:00:00+02:00..2027-07-02T02:00:00+02:00",
        ),
        (
            OUTLOOK,
            [f"{DAY}\nRRULE:FREQ=YEARLY;UNTIL=20280601T000000Z;BYDAY=SA;BYMONTH=5;BYSETPOS=1"],
            "2027-05-01 2028-05-06",
        ),
        (OTHER, [f"DTSTART;{TOKYO}:20280503\nDTEND;{TOKYO}:20280504"], "2028-05-03"),
        (
            OTHER,
            [f"DTSTART;{TOKYO}:20280503\nRRULE:FREQ=YEARLY;COUNT=3\nEXDATE;{TOKYO}:20290503"],
            "2028-05-03 2030-05-03",
        ),
        (OTHER, [f"{DAY}\nDTEND:20270501T050001Z"], "2027-05-01"),
        (OTHER, [f"{DAY}\nDTEND:20270503T040000Z"], "2027-05-01..2027-05-02"),
        (GOOGLE, [f"{DAY}\nDURATION:PT23H59M"], "2027-05-01"),
        (OTHER, [DAY, "DTSTART:20270508\nX-APPLE-SPECIAL-DAY:ALTERNATE-WORKDAY"], "2027-05-01"),
        (
            OTHER,
            [
                f"{DAY}\nRDATE;VALUE=DATE:20280501",
                "RECURRENCE-ID;VALUE=DATE:20280501\nDTSTART;VALUE=DATE:20280502",
            ],
            "2027-05-01 2028-05-02",
        ),
    ],
)
def test_events_become_exclusions(head, events, entries):
    assert read_holidays(calendar(*events, head=head), TODAY).entries == entries.split()


def test_blanks_at_the_ends_of_lines_are_ignored():
    text = calendar(DAY, head=OUTLOOK).replace("\r\n", "  \r\n")
    assert read_holidays(text, TODAY).entries == ["2027-05-01"]


def test_endless_events_cover_whole_years_as_far_as_they_fit():
    yearly = calendar("DTSTART:19700101\nRRULE:FREQ=YEARLY")
    found = read_holidays(yearly, TODAY)
    assert found.entries == [f"{year}-01-01" for year in range(2026, 2038)]
    assert read_holidays(yearly, date(2027, 12, 31)) == found
    found = read_holidays(calendar(f"{DAY}\nRRULE:FREQ=DAILY"), TODAY)
    assert found.last_day == date(2029, 12, 31)
    assert "from 2030 on" in found.notes[0]


def test_observances_and_moments_are_left_out_with_a_note():
    hide = "DESCRIPTION:Observance\\nTo hide observances\\, go to Google Calendar Setting\n s > US"
    holiday = f"{DAY}\nDESCRIPTION:Public holiday\\nDate is tentative and may change"
    text = calendar(holiday, f"DTSTART:20271031\n{hide}", "DTSTART:20270601T100000Z")
    found = read_holidays(text, TODAY)
    assert found.entries == ["2027-05-01"]
    assert ["observances" in found.notes[0], "duration" in found.notes[1]] == [True, True]


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("<html>", "not an iCalendar file"),
        (calendar(DAY)[:-20], "incomplete"),
        (calendar(DAY, DAY).replace("END:VEVENT\r\n", "", 1), "BEGIN and END"),
        (calendar(), "no events"),
        (calendar(DAY, "DTSTART;VALUE=DATE:20270231"), "DTSTART"),
        (calendar(DAY, "LOCATION:here"), "no DTSTART"),
        (calendar(f"{DAY}\nRRULE:FREQ=SOMETIMES"), "RRULE"),
        (calendar(f"{DAY}\nRRULE:FREQ=SECONDLY"), "more often than daily"),
        (calendar(f"{DAY}\nRRULE:FREQ=DAILY;INTERVAL=0"), "INTERVAL"),
        (calendar("DTSTART;TZID=Atlantis:20270501T100000\nDURATION:PT1H"), "Atlantis"),
        (calendar("DTSTART:20200101\nRRULE:FREQ=DAILY"), "more than 1000 dates"),
        (calendar(*[DAY] * 10_001), "more than 10000 events"),
    ],
    ids=lambda value: value[:24],
)
def test_a_calendar_that_would_lose_a_holiday_is_refused(text, said):
    with pytest.raises(CalendarError, match=said):
        read_holidays(text, TODAY)


@pytest.mark.parametrize(
    ("sequence", "entries"), [(0, ["2027-05-01", "2027-12-25"]), (1, ["2027-12-25"])]
)
def test_only_a_revision_replaces_a_series_with_the_same_uid(sequence, entries):
    rule = "RRULE:FREQ=YEARLY;COUNT=1"
    text = calendar(f"{DAY}\n{rule}", f"DTSTART;VALUE=DATE:20271225\n{rule}\nSEQUENCE:{sequence}")
    assert read_holidays(text, TODAY).entries == entries
