"""Finds the time around a missed slot in which no node was up, from the nodes' records. Pure.

Say the only node stops at 01:50, and a new one starts at 02:10. ``everbell why`` can then name that
period for the slot at 02:00. A wrong answer would make people repeat work that a node has done, so
we say nothing if a record may be missing.
"""

from collections.abc import Sequence

from everbell.domain.cluster.node import Node
from everbell.domain.messages import At, Message, Text
from everbell.domain.stored_sentences import is_from_before_restore
from everbell.domain.times import DAY_US


def downtime_text(nodes: Sequence[Node], *, slot_us: int, recorded_us: int, now_us: int) -> Text:
    """Return the period without a node around a slot; "" = one was up, or the records can't tell.

    ``recorded_us``: when a node recorded that the slot was missed.
    """
    servers = [node for node in nodes if not node.is_agent]
    earlier = [node for node in servers if node.started_us <= slot_us]
    later_starts_us = [node.started_us for node in servers if node.started_us > slot_us]
    if not earlier or not later_starts_us:
        return ""
    last = max(earlier, key=_alive_until_us)
    gone_us = _alive_until_us(last)
    back_us = min(later_starts_us)
    if gone_us >= slot_us:
        return ""

    # The record of a node is deleted a day after its end.
    may_be_pruned = gone_us < now_us - DAY_US
    # If the miss was recorded before any known node was back, a node without a record did that.
    has_unknown_node = recorded_us < back_us
    if may_be_pruned or has_unknown_node or is_from_before_restore(last.reason):
        return ""

    # A return to a provider's snapshot loses records without a trace, so the text names its source.
    period = Message(t"from {At(gone_us)} to {At(back_us)}")
    return Message(t"as far as the database knows, no node was up {period}")


def _alive_until_us(node: Node) -> int:
    return max(node.heartbeat_us, node.lease_until_us)
