"""Everbell's benchmarks. README.md says which question each answers."""

from pathlib import Path

ROOT = Path(__file__).parents[1]
RESULTS = ROOT / "bench" / "results"
"""Where benchmarks write the details that their tables leave out. Git ignores it."""
