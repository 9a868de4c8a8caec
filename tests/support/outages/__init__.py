"""Outages and their repair: random stories, nodes that play them, and a checker."""
