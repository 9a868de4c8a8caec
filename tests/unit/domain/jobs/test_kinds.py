from typing import get_args

import pytest
from msgspec.structs import replace

from everbell.config.schema import Settings
from everbell.domain.jobs.actions import Action, HttpAction
from everbell.domain.jobs.batch_key import NOT_IN_KEY, batch_key
from everbell.domain.jobs.kinds import KINDS
from everbell.executors.registry import build_executors
from everbell.system import SystemClock
from everbell.web.jobs.job_fields import FIELDS

VISIBLE = {
    "http": "url method success batch format body template tls oauth",
    "command": "argv cwd user umask keep_background",
    "script": "text interpreter args cwd user umask keep_background",
    "container": "container service argv cwd user restart",
    "python": "function args kwargs mode app retired of own_kwargs",
    "queue": "driver data max_length",
    "external": "grace_s url_number",
    "notify": "on after jobs tags per_hour quiet",
}
"""The fields that anyone who can read a job may see. If a new one can hold a password, list it in
the `masked` of its kind instead, or accept only a reference to a secret."""


def test_every_action_has_a_kind_and_an_executor():
    assert [kind.record for kind in KINDS] == list(get_args(Action))
    assert set(build_executors(Settings(), SystemClock(), "0")) == {kind.name for kind in KINDS}


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.name)
def test_a_kind_names_only_fields_of_its_record(kind):
    named = {*kind.masked, *kind.secret_fields, *kind.parameters.values()}
    assert named <= set(kind.record.__struct_fields__)


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.name)
def test_each_field_is_listed_as_masked_or_as_visible(kind):
    listed = [*kind.masked, *VISIBLE[kind.name].split()]

    assert sorted(listed) == sorted(kind.record.__struct_fields__)


def test_the_browser_keeps_no_input_of_a_masked_field():
    masked_paths = {f"action/{name}" for kind in KINDS for name in kind.masked}

    is_private = {
        name: field.is_private for name, field in FIELDS.items() if field.path in masked_paths
    }

    assert is_private == {"headers": True, "env": True}


@pytest.mark.parametrize("name", sorted(set(HttpAction.__struct_fields__) - set(NOT_IN_KEY)))
def test_callbacks_that_differ_in_a_field_share_no_batch(name):
    action = HttpAction(url="https://shop.example/hook", batch=True)
    other_value = {"x-tenant": "b"} if name == "headers" else "another value"

    assert batch_key(replace(action, **{name: other_value})) != batch_key(action)
