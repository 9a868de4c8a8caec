"""Tells the options of a job from those of the program that it runs."""

import shlex

import click

from everbell.cli.base import Command
from everbell.cli.messages import say
from everbell.domain.errors import UsageError


class TakesCommand(Command):
    """A command whose last arguments are the program to run with its own options."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Read the arguments. Raises UsageError if a program with options lacks its ``--``.

        In ``job create x ls -l``, click would take ``-l`` for an option of ``job create``.
        """
        is_completing = ctx.resilient_parsing
        position = None if is_completing else self._program(args)
        if position is not None:
            program = args[position]
            hint = f"as in: {ctx.command_path} {shlex.join(args[:position])} -- {program} ..."
            message = f"put `--` between the options of the job and the command, `{program}`"
            if self.name == "edit":
                hint = f"`job edit` changes one job at a time; a new command is given {hint}"
            raise UsageError(message, hint=hint)
        return super().parse_args(ctx, args)

    def _program(self, args: list[str]) -> int | None:
        """Return where a program begins that has options and no ``--`` in front of it.

        Prints a warning if the program begins in front of a ``--``.
        None = there is no such mistake, and click can parse the line.
        """
        flags = {
            name: param for param in self.params for name in (*param.opts, *param.secondary_opts)
        }
        # Where the words are that belong to no option: first the job, then the program.
        positions: list[int] = []
        index = 0
        while index < len(args) and args[index] != "--":
            word = args[index]
            if len(positions) > 1 and word.startswith("-") and len(word) > 1:
                return positions[1]
            flag = word.partition("=")[0] if word.startswith("--") else word[:2]
            if len(flag) > 1 and flag.startswith("-") and flag not in flags:
                return None  # the parser reports it; its value must not pass for the program
            option = flags.get(word) if word.startswith("-") else None
            if isinstance(option, click.Option) and not option.is_flag:
                index += 1  # its value
            elif not word.startswith("-"):
                positions.append(index)
            index += 1
        if len(positions) > 1 and index < len(args):
            say(
                f"warning: the command begins with `{args[positions[1]]}`, in front of `--`;"
                " if that belongs to an option, put the option's value in quotes"
            )
        return None
