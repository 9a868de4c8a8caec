"""The output of a run as lines, each with its number and time."""

from everbell.usecases.runs.output_lines import LINE_BYTES, Excerpt, Line, Splitter, chunks, excerpt

__all__ = ["LINE_BYTES", "Excerpt", "Line", "Splitter", "chunks", "excerpt"]
