"""The statement of ``ClusterStore.extend_lease``, for all databases."""

EXTEND_LEASE = (
    "UPDATE nodes SET heartbeat_us = {0}2, lease_until_us = {0}3, reason = {0}4,"
    " state = CASE state WHEN 'up' THEN 'throttled' ELSE state END"
    " WHERE id = {0}1 AND state NOT IN ('dead', 'left') AND lease_until_us < {0}3"
)
