"""Runs inside any version of Everbell, so it uses only what all of them have.

The argument is JSON: null to describe the public interface, or a list of commands to run.
"""

import importlib
import inspect
import json
import os
import pkgutil
import shlex
import sys
import tempfile

import click
import msgspec

import everbell
from everbell.cli import base
from everbell.cli.main import cli, main

MODULES = ("everbell", "everbell.client", "everbell.testing.kit", "everbell.django")
PACKAGES = ("everbell.client.sync", "everbell.client.aio", "everbell.services")
"""All functions and classes in these count. `client.jobs` and its kin are in the first two."""


def run(line, loaded):
    """Run a command in a forked process, and return its output.

    ``loaded``: a file that names the modules of the previous command. Importing them before the
    fork saves all later commands that work.
    """
    loaded.seek(0)
    for name in loaded.read().split():
        importlib.import_module(name)
    with tempfile.TemporaryFile("w+") as output:
        if not (pid := os.fork()):
            os.dup2(output.fileno(), 1)
            try:
                main(shlex.split(line))
            except SystemExit as end:
                sys.stdout.flush()
                print(*(it for it in sys.modules if it[:9] == "everbell."), file=loaded, flush=True)
                os._exit(end.code or 0)
        assert os.waitpid(pid, 0)[1] == 0, line
        output.seek(0)
        return output.read()


def commands(command, context):
    """Describe a command: how many values each option takes, its arguments, its commands."""
    found = {"options": {}, "choices": {}, "required": [], "arguments": 0, "commands": {}}
    for one in command.params:
        names = [*one.opts, *one.secondary_opts]
        if isinstance(one, click.Argument):
            found["arguments"] += 1000 if one.nargs < 0 else one.nargs
            found["required"] += ["argument"] * one.required
            continue
        found["options"] |= dict.fromkeys(names, 0 if one.is_flag or one.count else one.nargs)
        found["required"] += names * one.required
        if isinstance(one.type, click.Choice):
            found["choices"] |= dict.fromkeys(names, tuple(one.type.choices))
    if isinstance(command, click.Group):
        has_aliases = command is not cli and type(command).__name__ == "LazyGroup"
        aliases = getattr(base, "ALIASES", ()) if has_aliases else ()
        for name in (*command.list_commands(context), *aliases):
            if inner := command.get_command(context, name):
                found["commands"][name] = commands(inner, context)
    return found


def parameters(function):
    """Return name, kind and whether it has a default, for each parameter; None = unknown."""
    try:
        found = inspect.signature(function).parameters.values()
    except TypeError, ValueError:
        return None
    return [(one.name, one.kind.name, one.default is not one.empty) for one in found]


def members(name, value):
    """Yield the names and parameters of a public object, and of the members of a class."""
    yield name, parameters(value) if callable(value) else None
    if inspect.isclass(value):
        for member in dir(value):
            if not member.startswith("_"):
                inner = getattr(value, member, None)
                yield f"{name}.{member}", parameters(inner) if inspect.isfunction(inner) else None


def python_names():
    found = {}
    for name in MODULES:
        if importlib.util.find_spec(name):
            module = importlib.import_module(name)
            for one in module.__all__:
                found |= members(f"{name}.{one}", getattr(module, one))
    for package in PACKAGES:
        for info in pkgutil.iter_modules(importlib.import_module(package).__path__):
            if info.name in {"core", "transport"} or info.name.startswith("_"):  # internal
                continue
            module = importlib.import_module(f"{package}.{info.name}")
            for one, value in vars(module).items():
                if not one.startswith("_") and (
                    inspect.isfunction(value) or inspect.isclass(value)
                ):
                    is_exported = one in getattr(module, "__all__", ())
                    is_own = is_exported or value.__module__ == module.__name__
                    # A name that has moved may still be imported from its old module.
                    prefix = module.__name__ if is_own else f"imported {module.__name__}"
                    found |= members(f"{prefix}.{one}", value)
    return found


def records():
    """Describe the records of a stored job: their keys, and the choices of those that have some."""
    from everbell.domain.job import Definition  # where every release has it

    def choices(schema):
        inner = [*schema.get("anyOf", ()), *filter(None, [schema.get("items")])]
        return sorted([*schema.get("enum", ()), *(it for one in inner for it in choices(one))])

    found = {}
    for name, schema in msgspec.json.schema(Definition)["$defs"].items():
        if "properties" not in schema:  # an enumeration
            continue
        fields = {key: it for key, it in schema["properties"].items() if key != "kind"}
        found[name] = [*fields], {key: choices(it) for key, it in fields.items() if choices(it)}
    return found


def interface():
    from everbell.config.fields import all_fields

    return {
        "commands": commands(cli, click.Context(cli)),
        "settings": {
            name: {"env": one.env, "schema": msgspec.json.schema(one.type)}
            for name, one in all_fields().items()
        },
        "python": python_names(),
        "records": records(),
    }


if __name__ == "__main__":
    lines = json.loads(sys.argv[1])
    with tempfile.TemporaryFile("w+") as modules:
        answer = interface() if lines is None else [run(line, modules) for line in lines]
    print(json.dumps([everbell.__file__, answer]))
