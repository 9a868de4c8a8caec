"""How people set and see each plain field of a job: its option, its input, and its labels.

The command line and the dashboard are built from this table. A field's bounds, choices and default
stay in its record, such as ``Definition``. Plain data, because ``--help`` loads it.
"""

from collections.abc import Mapping
from enum import Enum
from typing import Literal, NamedTuple

Value = Literal["text", "time", "duration", "whole", "number", "choice", "switch", "list", "json"]


class Heading(Enum):
    """Headings of ``job create --help``."""

    HOLIDAYS = "Holidays and clock changes"
    SCHEDULE = "Adjusting the schedule"
    PLACE = "Where it runs"
    SUCCESS = "Success and failure"
    OVERLAP = "Overlapping and missed runs"
    OTHER_JOBS = "Conditions and other jobs"


class Fold(Enum):
    """Sections of a job's form that open and close."""

    HOLIDAYS = "Holidays and days off"
    OVERLAP = "The previous run is still active"
    MISFIRE = "No node was up"
    RETRY = "It keeps failing"
    MEMORY = "It uses too much memory"
    EXPECT = "It only seems to succeed"
    DELIVERY = "Its node dies"
    CLOCKS = "The clocks change"
    DATA = "Data"
    LIFETIME = "Start and end"
    JITTER = "Jitter, intervals and weeks"
    MACHINES = "Machines"
    NEEDS = "Wait for other jobs"
    TAGS = "Tags and shared limits"


class Option(NamedTuple):
    """An option of ``job create`` and ``job edit``."""

    flag: str  # a switch may have two: "--start-url/--no-start-url"
    help: str  # "{default}" stands for the record's default
    heading: Heading | None = None  # None = "Other options", unless the command lists it elsewhere
    metavar: str | None = None  # None = that of its type of value

    @property
    def name(self) -> str:
        """The name under which a command receives its value."""
        return self.flag.partition("/")[0].removeprefix("--").replace("-", "_")


class Input(NamedTuple):
    """An input of a job's form."""

    name: str
    label: str
    fold: Fold | None = None  # None = the template places it
    line: int | None = None  # in its fold, shared by equal numbers; None = its own, after those
    widget: Literal["text", "code", "area", "radio"] = "text"  # choices turn "text" into a menu
    placeholder: str = ""
    hint: str = ""
    # The words for each value. A switch has "" for its default, and a word for the other value,
    # which is true unless the word is "no".
    choices: Mapping[str, str] | None = None

    @property
    def kind(self) -> str:
        """The kind of control that shows it."""
        return "select" if self.choices and self.widget == "text" else self.widget


class JobField(NamedTuple):
    """One field of a job in the command line and the dashboard."""

    path: str  # in the API's form of a job, such as "retry.cap"
    value: Value
    option: Option | None = None
    input: Input | None = None
    row: str = ""  # its label on the job's page, which shows it unless it has its default
    # Its place among the last columns of `job get`, and its title. Programs read the CSV form by
    # position, so a new one takes the next number.
    column: tuple[int, str] | None = None


OVERLAP = {
    "skip": "Skip the new run",
    "queue": "Wait for its end, then run",
    "allow": "Run beside it",
    "replace": "Stop it and run",
}
MISFIRE = {
    "latest": "Start the latest missed run",
    "all": "Start all missed runs",
    "skip": "Start none of the missed runs",
}
DELIVERY = {
    "at_least_once": "Start the run again on another node",
    "at_most_once": "Never start the run twice",
}
_A_TIME = "2030-01-31 09:00"

# Options under a heading, inputs on a line, and rows on a job's page keep the order of the entries.
JOB_FIELDS = (
    JobField(
        "leftovers",
        "choice",
        Option(
            "--leftovers",
            "When it exits: wait while its other processes work, and leave idle ones until its"
            " next run, and daemons beyond it (default); stop them at once; or stop all but daemons"
            " at once.",
        ),
        Input(
            "leftovers",
            "When to stop them",
            choices={
                "": "As usual",
                "wait": "Wait while they work",
                "stop": "Stop them at once",
                "stop_group": "Stop them at once, except daemons",
            },
        ),
        row="Processes that are left",
        column=(4, "LEFTOVERS"),
    ),
    JobField(
        "max_memory",
        "text",
        Option(
            "--max-memory",
            "Stop a run whose processes together use more memory than this, such as 512M or 2G.",
            metavar="SIZE",
        ),
        Input(
            "max_memory",
            "Memory limit",
            Fold.MEMORY,
            placeholder="No limit",
            hint="Such as `512M` or `2G`, for all its processes together. A run that uses more"
            " fails. Only for commands, scripts, and functions in their own process.",
        ),
        row="Memory limit",
        column=(5, "MAX MEMORY"),
    ),
    JobField("name", "text", input=Input("name", "Name")),
    JobField(
        "description",
        "text",
        Option("--description", "What the job is for; alerts include it."),
        Input(
            "description",
            "Description",
            placeholder="Optional: what it is for, and what to do if it fails",
        ),
    ),
    JobField(
        "timezone",
        "text",
        Option("--tz", "Time zone (default: setting server.timezone, or UTC)."),
        Input("timezone", "Time zone"),
    ),
    JobField(
        "start_at",
        "time",
        Option("--start-at", "Don't run before.", Heading.SCHEDULE),
        Input(
            "start",
            "Not before",
            Fold.LIFETIME,
            line=1,
            placeholder=_A_TIME,
            hint="In the job's time zone, unless it names one.",
        ),
    ),
    JobField(
        "end_at",
        "time",
        Option("--end-at", "Don't run after; a date includes its day.", Heading.SCHEDULE),
        Input("end", "Not after", Fold.LIFETIME, line=1),
    ),
    JobField(
        "repeat",
        "switch",
        input=Input(
            "repeat",
            "Repeat",
            Fold.LIFETIME,
            line=2,
            choices={"": "At every planned time", "no": "Only at the first"},
        ),
    ),
    JobField(
        "enabled",
        "switch",
        input=Input(
            "enabled", "State", Fold.LIFETIME, line=2, choices={"": "Enabled", "no": "Disabled"}
        ),
    ),
    JobField(
        "jitter",
        "duration",
        Option("--jitter", "Shift all runs by a fixed delay up to this.", Heading.SCHEDULE),
        Input("jitter", "Start later by up to", Fold.JITTER, line=1, placeholder="5m"),
        row="Starts later by up to",
    ),
    JobField(
        "anchor_at",
        "time",
        Option("--anchor-at", "Start of intervals (default: creation).", Heading.SCHEDULE),
        Input("anchor", "Count intervals from", Fold.JITTER, line=1, placeholder=_A_TIME),
    ),
    JobField(
        "week_start",
        "text",
        Option("--week-start", "Day of `weekly` {default}.", Heading.SCHEDULE),
        Input("week_start", "Weeks begin on", Fold.JITTER, line=1),
    ),
    JobField(
        "exclude",
        "list",
        Option(
            "--exclude",
            "Holidays and other times without runs: 2026-12-25, --12-25 (every year),"
            " --12-24..--01-06, sat,sun 22:00-06:00, or a calendar: @holidays.ics.",
            Heading.HOLIDAYS,
            "WHEN",
        ),
        Input(
            "exclude",
            "Dates and times to leave out",
            Fold.HOLIDAYS,
            widget="area",
            hint="One on each line, such as `2027-12-25`, `--12-25` for every year, or"
            " `sat,sun 22:00-06:00`.",
        ),
        row="Holidays",
    ),
    JobField(
        "on_day_off",
        "choice",
        Option(
            "--on-day-off",
            "Move runs on weekends and excluded days to the next or previous working day.",
            Heading.HOLIDAYS,
        ),
        Input(
            "on_day_off",
            "If a run is on a weekend or one of these days",
            Fold.HOLIDAYS,
            choices={
                "": "Don't move it",
                "previous": "Run on the previous working day",
                "next": "Run on the next working day",
            },
        ),
        row="On a day off",
        column=(1, "ON DAY OFF"),
    ),
    JobField(
        "dst.gap",
        "choice",
        Option(
            "--dst-gap",
            "Times that a clock change skips: run once right after it, or skip {default}.",
            Heading.HOLIDAYS,
        ),
        Input(
            "gap",
            "Its time doesn't exist",
            Fold.CLOCKS,
            line=1,
            choices={"run_after": "Run right after the gap", "skip": "Skip"},
        ),
    ),
    JobField(
        "dst.overlap",
        "choice",
        Option(
            "--dst-overlap",
            "Times that a clock change repeats: when to run {default}.",
            Heading.HOLIDAYS,
        ),
        Input(
            "twice",
            "Its time comes twice",
            Fold.CLOCKS,
            line=1,
            choices={
                "first": "Run the first time",
                "second": "Run the second time",
                "both": "Run both times",
            },
        ),
    ),
    JobField(
        "run_on",
        "text",
        Option(
            "--run-on",
            "Only on this machine (host=NAME or another label); `each`: on every machine.",
            Heading.PLACE,
            "LABEL",
        ),
        Input(
            "run_on",
            "Run on",
            Fold.MACHINES,
            widget="code",
            hint="A label such as `host=web1`, or `each`, or `each role=db`.",
        ),
        row="Machines",
    ),
    JobField(
        "timeout",
        "duration",
        Option("--timeout", "Stop a run after this time (commands: no limit)."),
        Input("timeout", "Timeout"),
    ),
    JobField(
        "retry.max",
        "whole",
        Option("--retries", "Automatic retries after a failure."),
        Input("retries", "Retries"),
    ),
    JobField(
        "retry.delay",
        "duration",
        Option("--retry-delay", "Wait before the first retry.", Heading.SUCCESS),
        Input("delay", "Wait before the first retry", Fold.RETRY, line=1, placeholder="1s"),
    ),
    JobField(
        "retry.multiplier",
        "number",
        Option(
            "--retry-multiplier",
            "Exponential backoff: each wait is N times the previous one {default}.",
            Heading.SUCCESS,
        ),
        Input("multiplier", "Multiply each wait by", Fold.RETRY, line=2, placeholder="1"),
    ),
    JobField(
        "retry.cap",
        "duration",
        Option("--retry-cap", "Longest wait before a retry {default}.", Heading.SUCCESS),
        Input("cap", "Longest wait", Fold.RETRY, line=2, placeholder="1h"),
    ),
    JobField(
        "retry.jitter",
        "number",
        input=Input(
            "retry_jitter",
            "Shorten waits at random",
            Fold.RETRY,
            line=2,
            placeholder="0",
            hint="By up to this share, 0 to 1",
        ),
    ),
    JobField(
        "retry.on",
        "list",
        input=Input(
            "retry_on",
            "Retry after",
            Fold.RETRY,
            choices={
                "": "A failure or a timeout",
                "failed": "A failure",
                "timed_out": "A timeout",
                "none": "Neither",
            },
        ),
    ),
    JobField(
        "on_failure.park_after",
        "whole",
        Option(
            "--park-after",
            "Stop the job after this many failures in a row (0 = never).",
            Heading.SUCCESS,
        ),
        Input(
            "park_after",
            "Stop the job after failures in a row",
            Fold.RETRY,
            line=1,
            hint="0 = never",
        ),
        column=(3, "PARK AFTER"),
    ),
    JobField(
        "expect.codes",
        "list",
        Option("--ok-code", "An exit code that means success (default: 0).", Heading.SUCCESS, "N"),
        Input(
            "codes",
            "Exit codes that are success",
            Fold.EXPECT,
            line=1,
            widget="code",
            placeholder="0",
            hint="Such as `0, 24`. Only for programs and pings.",
        ),
    ),
    JobField(
        "expect.text",
        "list",
        Option("--expect-text", "Fail a run whose output lacks this text.", Heading.SUCCESS),
        Input(
            "expect_text",
            "Fail unless the output contains",
            Fold.EXPECT,
            widget="area",
            hint="One text on each line. Case and spaces count.",
        ),
    ),
    JobField(
        "expect.no_text",
        "list",
        Option("--fail-on-text", "Fail a run whose output contains this text.", Heading.SUCCESS),
        Input(
            "no_text",
            "Fail if the output contains",
            Fold.EXPECT,
            widget="area",
            hint="A run that breaks one of these rules isn't retried.",
        ),
    ),
    JobField(
        "expect.min_duration",
        "duration",
        Option("--min-duration", "Fail a run that ends sooner.", Heading.SUCCESS),
        Input("min_duration", "Fail if it ends sooner than", Fold.EXPECT, line=1, placeholder="2m"),
    ),
    JobField(
        "data",
        "json",
        Option("--data", "Data for the target; @FILE reads it from FILE."),
        Input("data", "Data for the target", Fold.DATA, widget="area", hint="JSON"),
    ),
    JobField(
        "tags",
        "list",
        Option("--tag", "Tag for filtering jobs."),
        Input("tags", "Tags", Fold.TAGS, line=1),
    ),
    JobField(
        "overlap",
        "choice",
        Option("--overlap", "If the previous run is still active {default}.", Heading.OVERLAP),
        Input("overlap", "Overlap", Fold.OVERLAP, widget="radio", choices=OVERLAP),
    ),
    JobField(
        "max_running",
        "whole",
        Option("--max-running", "Runs at once {default}.", Heading.OVERLAP),
        Input("max_running", "Runs that may be active before that applies", Fold.OVERLAP),
    ),
    JobField(
        "limits",
        "list",
        Option(
            "--limit",
            "Share a limit with other jobs (`everbell limit set`).",
            Heading.OVERLAP,
            "NAME",
        ),
        Input("limits", "Shared limits", Fold.TAGS, line=1),
    ),
    JobField(
        "misfire.policy",
        "choice",
        Option(
            "--misfire",
            "Runs missed while no node was up: run none, the latest, or all {default}. With"
            " --restart and no --misfire-window, the default is skip. With all, each slot counts: a"
            " later success doesn't make up for a failed run. A job that names its date gets all,"
            " unless you choose latest.",
            Heading.OVERLAP,
        ),
        Input(
            "misfire",
            "Missed runs",
            Fold.MISFIRE,
            line=1,
            widget="radio",
            choices=MISFIRE,
            hint="Start all if each slot counts, as in one day's export. A later success then"
            " doesn't make up for a failed or missed run.",
        ),
    ),
    JobField(
        "misfire.window",
        "duration",
        Option(
            "--misfire-window",
            "How late a missed run may be caught up {default}. It can still wait longer for a"
            " limit.",
            Heading.OVERLAP,
        ),
        Input("window", "Up to how late", Fold.MISFIRE, line=2),
    ),
    JobField(
        "misfire.max_catch_up",
        "whole",
        input=Input("max_catch_up", "Up to how many", Fold.MISFIRE, line=2),
    ),
    JobField(
        "delivery",
        "choice",
        Option(
            "--delivery",
            "If a node dies: run again, or mark the run as lost {default}.",
            Heading.OVERLAP,
        ),
        Input("delivery", "Delivery", Fold.DELIVERY, widget="radio", choices=DELIVERY),
        column=(2, "DELIVERY"),
    ),
    JobField(
        "needs.jobs",
        "list",
        Option(
            "--needs",
            "Each slot waits until JOB has succeeded for that time.",
            Heading.OTHER_JOBS,
            "JOB",
        ),
        Input(
            "needs",
            "Jobs that it needs",
            Fold.NEEDS,
            widget="area",
            hint="One name on each line. Each run waits until their latest planned runs have"
            " succeeded.",
        ),
    ),
    JobField(
        "needs.wait",
        "duration",
        Option("--needs-wait", "How long a slot waits for them {default}.", Heading.OTHER_JOBS),
        Input("needs_wait", "Give up after", Fold.NEEDS, placeholder="6h"),
    ),
    JobField(
        "start_by_url",
        "switch",
        Option(
            "--start-url/--no-start-url",
            "Give it a secret URL at which a webhook starts it, or remove that URL.",
            Heading.OTHER_JOBS,
        ),
    ),
)
INPUTS = {field.input.name: field.input for field in JOB_FIELDS if field.input}


def lines_in(fold: Fold) -> list[list[Input]]:
    """Return the inputs of a fold, line by line."""
    inputs = [entry for entry in INPUTS.values() if entry.fold == fold]
    numbers = sorted({entry.line for entry in inputs if entry.line is not None})
    shared = [[entry for entry in inputs if entry.line == number] for number in numbers]
    return shared + [[entry] for entry in inputs if entry.line is None]
