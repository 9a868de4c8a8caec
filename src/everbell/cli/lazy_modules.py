"""Makes the imports among our own modules lazy, for a short command that needs few of them.

``sys.set_lazy_imports`` won't do. Without a filter, it also changes libraries, which may rely on
the side effects of their imports. And a filter makes their ``lazy import`` statements eager.
"""

import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType

_WITH_EXTRAS = ("everbell.stores.postgres", "everbell.queues.redis")
"""These stay eager, so that a missing driver fails at the import that explains it."""


def import_lazily() -> None:
    """Delay our imports in each of our modules that this process loads from now on."""
    sys.meta_path.insert(0, _Finder())


class _OwnModules:
    """The value of ``__lazy_modules__``, which Python asks before each import of a module."""

    def __contains__(self, name: str) -> bool:
        return name.startswith("everbell.")


class _Loader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        vars(module)["__lazy_modules__"] = _OwnModules()
        super().exec_module(module)


class _Finder:
    def find_spec(
        self, name: str, path: Sequence[str] | None, _target: ModuleType | None = None, /
    ) -> ModuleSpec | None:
        if not name.startswith("everbell.") or name.startswith(_WITH_EXTRAS):
            return None
        spec = PathFinder.find_spec(name, path)
        if spec is not None and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _Loader(name, spec.loader.path)
        return spec
