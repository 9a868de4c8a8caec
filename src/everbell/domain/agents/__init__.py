"""Agents: processes on other machines that run commands for a server."""
