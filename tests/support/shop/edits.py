"""Edits of the shop's jobs that its next start would undo, so that only a person may make them."""

from everbell.client.errors import Conflict
from everbell.django.client import connect


def change_as_person(name, **fields):
    """Change a job, and say yes if Everbell asks."""
    try:
        with connect(accepted=()) as client:
            client.jobs.change(name, fields)
    except Conflict as question:
        with connect(accepted=[doubt.code for doubt in question.fields]) as client:
            client.jobs.change(name, fields)
