"""The use cases that programs may call, under the names that releases gave them.

These modules only re-export ``everbell.usecases``. A name that is listed here stays in every later
release, and none is added. Everbell itself doesn't import them.

A program usually needs only ``jobs``, ``runs``, ``holds``, ``secrets`` and ``context``.
"""
