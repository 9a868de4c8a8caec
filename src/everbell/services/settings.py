"""The settings of this node, without their secret values."""

from everbell.usecases.server.settings import Setting, visible

__all__ = ["Setting", "visible"]
