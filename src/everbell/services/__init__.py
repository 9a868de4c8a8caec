"""Manage jobs from a program, with the modules ``jobs``, ``runs``, ``holds`` and ``secrets``.

Their functions take ``app.services`` and an actor, such as ``context.LOCAL``. For anything else,
use ``everbell.client``.
"""
