"""What the scopes of a credential allow, for every interface."""

from __future__ import annotations

from collections.abc import Collection

from everbell.domain.job import (
    Action,
    Definition,
)
from everbell.domain.kinds import kind_of
from everbell.domain.records import Scope


def has_scope(scopes: Collection[Scope], scope: Scope, *, bound: bool) -> bool:
    """Return whether a credential with ``scopes`` has the right ``scope``.

    ``admin`` includes all scopes, with one exception: a credential that is ``bound`` to one project
    needs ``exec`` explicitly, because commands run on machines that other projects use too.
    """
    return scope in scopes or ("admin" in scopes and not (bound and scope == "exec"))


def scope_for(ordinary: Scope, *definitions: Definition) -> Scope:
    """Return the scope that is needed to decide what these jobs do.

    ``ordinary`` is the scope that is enough for HTTP callbacks, messages to people and jobs that
    run elsewhere: ``write`` to store a job, ``run`` to run one with other parameters. Everything
    else runs code on a node or feeds other programs, as the job's action or as its ``check``, and
    needs ``exec``.
    """
    needs_exec = any(kind_of(it).needs_exec for it in _actions(definitions))
    return "exec" if needs_exec else ordinary


def names_user(*definitions: Definition) -> bool:
    """Return whether one of the jobs sets the user that its processes run as."""
    return any(getattr(one, "user", None) for one in _actions(definitions))


def _actions(definitions: Collection[Definition]) -> list[Action]:
    found = [action for it in definitions for action in (it.action, it.check)]
    return [action for action in found if action is not None]
