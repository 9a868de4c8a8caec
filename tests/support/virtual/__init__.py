"""Nodes and their parts in virtual time, inside the process of the test."""
