"""Reads the text of POSIX shells. Pure.

``lines.read_line`` is the only reader of that syntax. ``calls`` finds such text in a command.
The rules that judge it are in ``domain.command_checks``.
"""
