"""Holidays from iCalendar files become the exclusions of a job.

Today is 2027-03-01. Events count from the start of last year (2026) to ten years ahead (2037), and
a job holds 1,000 exclusions. GOOGLE, OUTLOOK and OTHER are the heads that these programs write.
An event's DTEND is not part of it, but the last day of an exclusion is.
"""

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
MAY_1 = "DTSTART;VALUE=DATE:20270501"
ALL_DAY = "X-MICROSOFT-CDO-ALLDAYEVENT:TRUE"


def calendar(*events, head=GOOGLE):
    inside = "".join(f"BEGIN:VEVENT\nUID:a\nSUMMARY:Fête\n{it}\nEND:VEVENT\n" for it in events)
    return f"BEGIN:VCALENDAR\n{head}\n{inside}END:VCALENDAR\n".replace("\n", "\r\n")


def exclusions(*events, head=GOOGLE):
    return read_holidays(calendar(*events, head=head), TODAY).entries


@pytest.mark.parametrize(
    ("head", "end"),
    [
        pytest.param(GOOGLE, "DTEND;VALUE=DATE:20270502", id="ends on the next day"),
        pytest.param(GOOGLE, "DTEND;VALUE=DATE:20270501", id="ends on the same day"),
        pytest.param(OTHER, "DTEND:20270501T050001Z", id="ends at a time on the same day"),
        pytest.param(GOOGLE, "DURATION:PT23H59M", id="lasts almost a day"),
    ],
)
def test_an_event_on_one_date_excludes_that_whole_day(head, end):
    assert exclusions(f"{MAY_1}\n{end}", head=head) == ["2027-05-01"]


def test_an_event_of_several_days_excludes_a_range_up_to_its_last_day():
    with_duration = f"{MAY_1}\nDURATION:P3D"
    across_new_year = "DTSTART:20271224\nDTEND:20280103"
    ending_at_a_time = f"{MAY_1}\nDTEND:20270503T040000Z"

    assert exclusions(with_duration) == ["2027-05-01..2027-05-03"]
    assert exclusions(across_new_year) == ["2027-12-24..2028-01-02"]
    assert exclusions(ending_at_a_time, head=OTHER) == ["2027-05-01..2027-05-02"]


def test_a_day_with_two_events_is_excluded_once():
    assert exclusions(MAY_1, MAY_1, "DTSTART;VALUE=DATE:20270704") == ["2027-05-01", "2027-07-04"]


def test_cancelled_and_old_events_and_working_days_exclude_nothing():
    cancelled = "DTSTART:20270502\nSTATUS:CANCELLED"
    before_last_year = "DTSTART:20250101"
    working_day = "DTSTART:20270508\nX-APPLE-SPECIAL-DAY:ALTERNATE-WORKDAY"

    assert exclusions(MAY_1, cancelled, before_last_year) == ["2027-05-01"]
    assert exclusions(MAY_1, working_day, head=OTHER) == ["2027-05-01"]


def test_times_in_utc_are_converted_to_the_zone_of_the_calendar():
    event = "DTSTART:20271224T170000Z\nDTEND:20271224T230000Z"

    assert exclusions(event) == ["2027-12-24T12:00:00-05:00..2027-12-24T18:00:00-05:00"]


def test_times_in_a_zone_that_outlook_defines_get_its_summer_offset():
    event = f"DTSTART;{BERLIN}:20270701T220000\nDTEND;{BERLIN}:20270702T020000"

    [entry] = exclusions(event, head=OUTLOOK)

    assert entry == "2027-07-01T22:00:00+02:00..2027-07-02T02:00:00+02:00"


def test_an_all_day_event_of_outlook_excludes_days_although_it_has_times():
    local = f"DTSTART;{BERLIN}:20271224T000000\nDTEND;{BERLIN}:20271227T000000\n{ALL_DAY}"
    local_midnight_in_utc = f"DTSTART:20271223T230000Z\nDTEND:20271224T230000Z\n{ALL_DAY}"

    assert exclusions(local, head=OUTLOOK) == ["2027-12-24..2027-12-26"]
    assert exclusions(local_midnight_in_utc, head=OUTLOOK) == ["2027-12-24"]


def test_a_time_zone_on_a_date_is_ignored():
    single = f"DTSTART;{TOKYO}:20280503\nDTEND;{TOKYO}:20280504"
    series = f"DTSTART;{TOKYO}:20280503\nRRULE:FREQ=YEARLY;COUNT=3\nEXDATE;{TOKYO}:20290503"

    assert exclusions(single, head=OTHER) == ["2028-05-03"]
    assert exclusions(series, head=OTHER) == ["2028-05-03", "2030-05-03"]


def test_a_series_follows_its_removed_and_moved_dates():
    without_2028 = f"{MAY_1}\nRRULE:FREQ=YEARLY;COUNT=4\nEXDATE;VALUE=DATE:20280501"
    moved_in_2029 = "RECURRENCE-ID;VALUE=DATE:20290501\nDTSTART;VALUE=DATE:20290430"

    assert exclusions(without_2028, moved_in_2029) == ["2027-05-01", "2029-04-30", "2030-05-01"]


def test_an_added_date_of_a_series_can_be_moved():
    again_in_2028 = f"{MAY_1}\nRDATE;VALUE=DATE:20280501"
    moved_in_2028 = "RECURRENCE-ID;VALUE=DATE:20280501\nDTSTART;VALUE=DATE:20280502"

    assert exclusions(again_in_2028, moved_in_2028, head=OTHER) == ["2027-05-01", "2028-05-02"]


def test_a_series_on_the_first_saturday_of_may_stops_at_its_end():
    rule = "RRULE:FREQ=YEARLY;UNTIL=20280601T000000Z;BYDAY=SA;BYMONTH=5;BYSETPOS=1"

    assert exclusions(f"{MAY_1}\n{rule}", head=OUTLOOK) == ["2027-05-01", "2028-05-06"]


def test_blanks_at_the_ends_of_lines_are_ignored():
    text = calendar(MAY_1, head=OUTLOOK).replace("\r\n", "  \r\n")

    assert read_holidays(text, TODAY).entries == ["2027-05-01"]


def test_an_endless_event_covers_the_same_twelve_years_throughout_a_year():
    yearly = calendar("DTSTART:19700101\nRRULE:FREQ=YEARLY")

    in_march = read_holidays(yearly, TODAY)
    in_december = read_holidays(yearly, date(2027, 12, 31))

    assert in_march.entries == [f"{year}-01-01" for year in range(2026, 2037 + 1)]
    assert in_december == in_march


def test_an_endless_daily_event_covers_only_the_whole_years_that_fit_into_a_job():
    found = read_holidays(calendar(f"{MAY_1}\nRRULE:FREQ=DAILY"), TODAY)

    # These are 976 days. With 2030, there would be more than 1,000.
    assert found.last_day == date(2029, 12, 31)
    assert "from 2030 on" in found.notes[0]


def test_observances_and_events_without_a_duration_are_left_out_with_a_note():
    # Google marks an observance, which is a working day, only by this advice.
    hide = "DESCRIPTION:Observance\\nTo hide observances\\, go to Google Calendar Setting\n s > US"
    holiday = f"{MAY_1}\nDESCRIPTION:Public holiday\\nDate is tentative and may change"
    observance = f"DTSTART:20271031\n{hide}"
    moment = "DTSTART:20270601T100000Z"

    found = read_holidays(calendar(holiday, observance, moment), TODAY)

    assert found.entries == ["2027-05-01"]
    assert "observances" in found.notes[0]
    assert "duration" in found.notes[1]


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("<html>", "not an iCalendar file"),
        (calendar(MAY_1)[:-20], "incomplete"),
        (calendar(MAY_1, MAY_1).replace("END:VEVENT\r\n", "", 1), "BEGIN and END"),
        (calendar(), "no events"),
        (calendar(MAY_1, "DTSTART;VALUE=DATE:20270231"), "DTSTART"),
        (calendar(MAY_1, "LOCATION:here"), "no DTSTART"),
        (calendar(f"{MAY_1}\nRRULE:FREQ=SOMETIMES"), "RRULE"),
        (calendar(f"{MAY_1}\nRRULE:FREQ=SECONDLY"), "more often than daily"),
        (calendar(f"{MAY_1}\nRRULE:FREQ=DAILY;INTERVAL=0"), "INTERVAL"),
        (calendar("DTSTART;TZID=Atlantis:20270501T100000\nDURATION:PT1H"), "Atlantis"),
        (calendar("DTSTART:20200101\nRRULE:FREQ=DAILY"), "more than 1000 dates"),
        (calendar(*[MAY_1] * 10_001), "more than 10000 events"),
    ],
    ids=lambda value: value[:24],
)
def test_a_calendar_that_would_lose_a_holiday_is_refused(text, error):
    with pytest.raises(CalendarError, match=error):
        read_holidays(text, TODAY)


@pytest.mark.parametrize(
    ("sequence", "entries"),
    [
        pytest.param(0, ["2027-05-01", "2027-12-25"], id="same revision"),
        pytest.param(1, ["2027-12-25"], id="later revision"),
    ],
)
def test_only_a_revision_replaces_a_series_with_the_same_uid(sequence, entries):
    rule = "RRULE:FREQ=YEARLY;COUNT=1"
    first = f"{MAY_1}\n{rule}"
    second = f"DTSTART;VALUE=DATE:20271225\n{rule}\nSEQUENCE:{sequence}"

    assert exclusions(first, second) == entries
