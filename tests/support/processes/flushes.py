"""Finds the changes that a power cut could undo, on a file system that keeps only flushed ones."""

import os
from pathlib import Path


class Flushes:
    """Watches ``os.fsync``. What is below ``root`` at the start counts as flushed."""

    def __init__(self, root, monkeypatch):
        self._root = root
        self._content_by_inode = {}
        for path in self._paths():
            self._remember(path)
        monkeypatch.setattr(os, "fsync", lambda handle: self._remember(Path(f"/dev/fd/{handle}")))

    def missing(self):
        """Return the files and directories that have changed since their last flush."""
        return [
            path
            for path in self._paths()
            if self._content_by_inode.get(path.stat().st_ino) != _content(path)
        ]

    def _paths(self):
        return [path for path in (self._root, *self._root.rglob("*")) if not path.is_symlink()]

    def _remember(self, path):
        self._content_by_inode[path.stat().st_ino] = _content(path)


def _content(path):
    if path.is_dir():
        return {entry.name: entry.lstat().st_ino for entry in path.iterdir()}
    return path.read_bytes()
