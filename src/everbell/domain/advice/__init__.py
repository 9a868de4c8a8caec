"""Advice about definitions that are valid, but may not do what their authors mean.

A rule belongs here only if it prevents lost, doubled or silently wrong work, or is a row of a
table. ``rules`` lists those that need only a job's old and new version. Other advice needs more:

- ``carry_over``: the runs that an edit keeps, moves or drops
- ``cron``: the fields of a cron expression, also for ``schedule explain`` and imports
- ``lost_tags``: a removed tag, and the alerts that selected it
- ``needs``: a job and one that it needs
- ``overwritten``: an edit that the job's program will undo, and its author
- ``refused_texts`` and ``typos``: a schedule that was refused

The rules that read a command are in ``domain.command_checks``.
"""
