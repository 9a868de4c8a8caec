"""Keeps all tables, views, sequences and functions with one owner, whichever role migrates.

Nodes log in as that owner, or with rights that it has granted. So they can't use a table that an
administrator's login has created for itself.
"""

from collections.abc import Collection, Sequence
from typing import Any

from everbell.domain.record import Record

_SET_OPTION = 16
"""Since this version of PostgreSQL, a membership can forbid SET ROLE."""
# An administrator may own the schema, and let another role create the tables in it. So the owner
# of the schema only counts until there are tables.
_OWNER = """
SELECT owner.oid::regrole::text AS name,
    jobs.oid IS NOT NULL AS has_tables,
    owner.rolcanlogin AS can_log_in,
    pg_has_role(owner.oid, $1) AS is_reachable,
    pg_has_role(owner.oid, 'USAGE') AS is_inherited
FROM pg_namespace schema
LEFT JOIN pg_class jobs ON jobs.relnamespace = schema.oid AND jobs.relname = 'jobs'
JOIN pg_roles owner ON owner.oid = coalesce(jobs.relowner, schema.nspowner)
WHERE schema.nspname = 'everbell'
"""
IS_OWN_RELATION = """(
    SELECT root.relname = ANY ($1) FROM pg_class root
    WHERE root.oid = coalesce(pg_partition_root(pg_class.oid), pg_class.oid)
)"""
"""Whether a row of ``pg_class`` has one of the names in ``$1``, or is a partition of such a row."""
# Indexes, and the sequences of identity columns, always have the owner of their table.
_MISOWNED = f"""
WITH objects AS (
    SELECT CASE relkind WHEN 'S' THEN 'SEQUENCE' WHEN 'v' THEN 'VIEW' ELSE 'TABLE' END AS kind,
        quote_ident(relname) AS name, '' AS arguments, relowner AS owner
    FROM pg_class
    WHERE relnamespace = to_regnamespace('everbell') AND relkind IN ('r', 'p', 'v', 'S')
        AND {IS_OWN_RELATION}
    UNION ALL
    SELECT 'FUNCTION', quote_ident(proname),
        -- The long list of arguments is only needed if two functions have the same name.
        CASE count(*) OVER (PARTITION BY proname) WHEN 1 THEN ''
            ELSE '(' || oidvectortypes(proargtypes) || ')' END,
        proowner
    FROM pg_proc
    WHERE pronamespace = to_regnamespace('everbell') AND proname = ANY ($1)
), jobs AS (
    SELECT relowner AS owner FROM pg_class
    WHERE relnamespace = to_regnamespace('everbell') AND relname = 'jobs'
)
SELECT lower(kind) || ' ' || name AS name,
    objects.owner::regrole::text AS owner,
    pg_has_role(objects.owner, 'USAGE') AS can_change,
    format('ALTER %s everbell.%s%s OWNER TO %s', kind, name, arguments, jobs.owner::regrole)
        AS statement
FROM objects JOIN jobs ON objects.owner <> jobs.owner
ORDER BY kind DESC, objects.name
"""


class Owner(Record, frozen=True):
    """The role that everything in the schema should belong to, as the current role sees it.

    ``is_reachable``: SET ROLE to it is allowed. ``is_inherited``: its rights apply without that.
    """

    name: str
    has_tables: bool
    can_log_in: bool
    is_reachable: bool
    is_inherited: bool


class MisownedObject(Record, frozen=True):
    """An object with the wrong ``owner``, and the ``statement`` that gives it to the right one."""

    name: str
    owner: str
    can_change: bool
    statement: str


async def read_owner(con: Any) -> Owner | None:
    """Return the owner; None = the schema doesn't exist."""
    right = "SET" if con.get_server_version().major >= _SET_OPTION else "MEMBER"
    row = await con.fetchrow(_OWNER, right)
    return None if row is None else Owner(**row)


async def find_misowned(con: Any, own_names: Collection[str]) -> list[MisownedObject]:
    """Return the objects with the wrong owner.

    Only ``own_names`` and their partitions count: what an operator has added keeps its owner.
    """
    return [MisownedObject(**row) for row in await con.fetch(_MISOWNED, list(own_names))]


async def hand_over(con: Any, own_names: Collection[str]) -> None:
    """Give the owner all objects that the current role is allowed to give to it."""
    owner = await read_owner(con)
    if owner is None or not owner.is_reachable:
        return
    for owned_object in await find_misowned(con, own_names):
        if owned_object.can_change:
            await con.execute(owned_object.statement)


async def act_as_owner(con: Any) -> None:
    """Switch to the owner until the transaction ends, if that is allowed and the schema exists."""
    owner = await read_owner(con)
    if owner is None or not owner.is_reachable:
        return
    # When the first tables are created, there are no grants to copy. If the current role doesn't
    # inherit the owner's rights, it couldn't use tables that it creates as the owner.
    if owner.has_tables or owner.is_inherited:
        await con.execute(f"SET LOCAL ROLE {owner.name}")


def can_upgrade(owner: Owner) -> bool:
    """Return whether the current role can upgrade the tables without locking out other nodes."""
    # Without SET ROLE, new tables belong to the current role, and a node that logs in as the owner
    # might be unable to use them. That can't happen if the owner has no login.
    return owner.is_reachable or (owner.is_inherited and not owner.can_log_in)


def remedy_hint(misowned: Sequence[MisownedObject]) -> str:
    """Return the statements that give all objects to the owner, and who can run them."""
    if not misowned:
        return ""
    owners = {owned_object.owner for owned_object in misowned}
    # A single wrong owner can fix this itself: it was able to migrate, so it is a superuser or a
    # member of the right owner's role. With several, name a role that can change all objects.
    role = owners.pop() if len(owners) == 1 else "a superuser"
    return f"as {role}: " + "; ".join(owned_object.statement for owned_object in misowned)
