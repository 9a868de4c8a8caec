"""Turns the signatures and docstrings of the Python client into Markdown."""

import inspect
from annotationlib import Format
from collections.abc import Callable

from schema_pages import one_line

from everbell.client import Client

INTRO = """\
# Python client

These are all methods of `everbell.client.Client`. `AsyncClient` has the same ones for asyncio.
[Use the clients](../how-to/use-the-clients.md) has examples.
"""


def client_page() -> str:
    """Return the page with every method, grouped as in ``client.jobs``."""
    parts = [INTRO, _entry("Client", Client)]
    with Client("http://127.0.0.1", "key", "secret") as client:  # it sends no request
        groups = {name: group for name, group in vars(client).items() if not name.startswith("_")}
    for group_name, group in groups.items():
        about = one_line(inspect.getdoc(group) or "").removeprefix(f"`client.{group_name}`.")
        parts.append(f"## client.{group_name}\n\n{about.strip()}".rstrip() + "\n")
        for name, method in inspect.getmembers(group, inspect.ismethod):
            if not name.startswith("_"):
                parts.append(_entry(f"{group_name}.{name}", method))
    return "\n".join(parts)


def _entry(name: str, function: Callable[..., object]) -> str:
    """Return a call with its defaults and its result. The types of arguments would bury those."""
    signature = inspect.signature(function, annotation_format=Format.STRING)
    untyped = [item.replace(annotation=item.empty) for item in signature.parameters.values()]
    call = f"{name}{inspect.Signature(untyped)}"
    if signature.return_annotation != "None":
        call += f" -> {signature.return_annotation}".replace("builtins.", "")
    return f"**`{call}`**: {one_line(inspect.getdoc(function) or '')}\n"
