"""What every loop of a node builds on: its dependencies, its clock, and its measured load.

Begin with ``service``, which repeats a loop's step and survives outages of the database.
"""
