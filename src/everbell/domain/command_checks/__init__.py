"""Every rule that judges a job's command or script by its text. Pure.

``domain.shell`` reads that text. Before you add a rule, see the order of fixes in
CONTRIBUTING.md.

These refuse a job that a person writes. ``traps`` applies the first five, and also lists them for
imported and stored jobs:

- ``pipes``: a pipe that stores data and hides a failure, as in ``pg_dump | gzip``
- ``directory_needs``: a command that copies or deletes `.`, and names no directory
- ``traps``: a script that stops at its first error, in a job that accepts errors
- ``traps``: ``&>`` in a text for ``sh``
- ``traps``: a ``#!`` line for an interpreter that isn't allowed
- ``secrets``: a secret in the text that a shell executes
- ``without_shell``: shell syntax in ``--check`` or a container's label, which no shell reads

These refuse a run:

- ``directory_needs``: it would surely mistake its empty directory for the user's files
- ``traps``: its ``#!`` line names an interpreter that isn't allowed, and isn't a shell
- ``secrets``: a shell would split, expand or run the value of a secret

These explain what went wrong:

- ``first_word``: a missing program is a word of the shell, such as ``cd``
- ``silence``: a redirection or Python's buffer may be why a run has no output
"""
