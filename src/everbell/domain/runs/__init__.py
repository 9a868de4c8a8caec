"""The rules for when a run may start, and for whether its work is done. Pure.

Begin with ``states``, ``keys`` (where a run comes from) and ``run_rules``. ``admission`` applies a
node's limits to a due run. Failed work is in ``domain.work``.
"""
