"""Months in the life of a few jobs: random requests and faults, and a checker of the promises."""
