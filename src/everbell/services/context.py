"""The actor with which a program calls the functions of this package."""

from everbell.usecases.context import LOCAL

__all__ = ["LOCAL"]
