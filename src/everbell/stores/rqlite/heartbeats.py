"""Stores a heartbeat and reads its reply with one request."""

import apsw

from everbell.domain.cluster.node import Node
from everbell.ports.store import HeartbeatReply
from everbell.stores import rows
from everbell.stores.rqlite.client import Client
from everbell.stores.rqlite.statements import statement
from everbell.stores.sqlite.queries.cluster import node_values

_REPLY = """
    SELECT
        coalesce((SELECT state FROM nodes WHERE id = ?), ''),
        coalesce((SELECT reason FROM drains WHERE name = ?), ''),
        (SELECT user_version FROM pragma_user_version),
        (SELECT epoch FROM assignment)
""".strip()


async def heartbeat(client: Client, node: Node) -> HeartbeatReply:
    """See ClusterStore.heartbeat."""
    columns = node_values(node)
    renew = f"""
        REPLACE INTO nodes ({rows.NODE}) SELECT {rows.question_marks(len(columns))}
        WHERE NOT EXISTS (
            SELECT 1 FROM nodes
            WHERE id = ? AND state IN ({rows.question_marks(len(node.final_states))})
        )
    """.strip()
    statements = [
        statement(renew, [*columns, node.id, *node.final_states]),
        statement(_REPLY, [node.id, node.name]),
    ]
    results = await client.transact(statements)
    # rqlite stops at the first error, so the last result has the error of either statement.
    # The caller translates it like an error of SQLite.
    if results[-1].error:
        raise apsw.SQLError(results[-1].error)
    [(state, drained, schema, epoch)] = results[-1].rows()
    return HeartbeatReply(
        accepted=state not in node.final_states, drained=drained, schema=schema, epoch=epoch
    )
