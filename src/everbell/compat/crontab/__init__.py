"""Crontabs: to jobs and back, with a finding for each line that behaves differently here.

Start with ``model`` for the records, ``parse`` for reading a crontab, and ``jobs`` for turning its
entries into jobs. ``reimport`` matches an edited crontab with its jobs, and ``export`` writes one.
"""

from everbell.compat.crontab.export import crontab_text
from everbell.compat.crontab.jobs import Choices, job_bodies
from everbell.compat.crontab.model import Crontab, Entry, Finding, Source
from everbell.compat.crontab.names import STDIN, Line, Names, Owner, Stored, assign_names
from everbell.compat.crontab.parse import parse_crontab

__all__ = [
    "STDIN",
    "Choices",
    "Crontab",
    "Entry",
    "Finding",
    "Line",
    "Names",
    "Owner",
    "Source",
    "Stored",
    "assign_names",
    "crontab_text",
    "job_bodies",
    "parse_crontab",
]
