"""The steps of a pipeline move with its first job, if a person agrees."""

import dataclasses

import pytest
from msgspec.structs import replace

from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.policies import Needs
from everbell.domain.questions import Question
from everbell.shapes.job_draft import Draft
from everbell.usecases.context import LOCAL, Actor
from everbell.usecases.jobs import jobs
from support.virtual.calendar_life import in_calendar_life

OLD = "0 2 * * *"
NEW = "0 3 * * *"


async def create_pipeline(life, **fields_of_load):
    await life.create(OLD, "extract")
    fields = {"schedule": OLD, "needs": Needs(jobs=("extract",))} | fields_of_load
    await life.create(name="load", **fields)
    await life.create(OLD, "report", needs=Needs(jobs=("extract", "load")))


async def move_extract(life, schedule=NEW, *, accepted=(), actor=LOCAL):
    services = dataclasses.replace(life.services, accepted=frozenset(accepted))

    def edit(job):
        return Draft(definition=replace(job.definition, schedule=schedule))

    await jobs.change(services, actor, "extract", edit)


async def question_of_move(life):
    with pytest.raises(Question) as asked:
        await move_extract(life)
    return asked.value


async def schedules(life):
    return [(await life.job(name)).definition.schedule for name in ("extract", "load", "report")]


@in_calendar_life
async def test_the_steps_are_named_before_anything_changes(life):
    await create_pipeline(life)

    question = await question_of_move(life)

    assert [doubt.text.split("`")[1] for doubt in question.doubts] == ["load", "report"]
    assert await schedules(life) == [OLD, OLD, OLD]


@in_calendar_life
async def test_the_steps_run_at_the_new_time_once_the_person_agrees(life):
    await create_pipeline(life)
    question = await question_of_move(life)

    await move_extract(life, accepted=question.answer.split())
    await life.until("12:00")

    assert [call.job for call in life.receiver.calls] == ["extract", "load", "report"]
    assert life.calls(name="report") == ["03-01 03:00"]


@in_calendar_life
async def test_each_moved_step_has_an_audit_entry(life):
    await create_pipeline(life)
    question = await question_of_move(life)

    await move_extract(life, accepted=question.answer.split())

    entries = await life.store.list_audit(None, 10)
    assert sorted(entry.target for entry in entries if entry.what == "job.change") == [*"123"]


@in_calendar_life
async def test_a_script_moves_no_step(life):
    await create_pipeline(life)

    await life.edit(NEW, "extract")

    assert await schedules(life) == [NEW, OLD, OLD]


@in_calendar_life
async def test_no_step_follows_into_another_rhythm(life):
    await create_pipeline(life)

    await move_extract(life, "0 * * * *")

    assert await schedules(life) == ["0 * * * *", OLD, OLD]


@pytest.mark.parametrize(
    "fields",
    [
        {"owner": "file:jobs"},
        {"timezone": "Europe/Berlin"},
        {"needs": Needs(jobs=("extract", "stock"))},
    ],
    ids=["an owner", "another zone", "another need"],
)
@in_calendar_life
async def test_a_step_with_its_own_reasons_stays_with_those_after_it(life, fields):
    await create_pipeline(life, **fields)

    await move_extract(life)

    assert await schedules(life) == [NEW, OLD, OLD]


@in_calendar_life
async def test_a_step_stays_if_the_person_may_not_change_it(life):
    await create_pipeline(life, action=CommandAction(argv=("/srv/load",)))

    await move_extract(life, actor=Actor(name="ann", scopes=("read", "write")))

    assert await schedules(life) == [NEW, OLD, OLD]
