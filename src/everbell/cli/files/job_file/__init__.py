"""Reads the file of ``everbell apply``: TOML, YAML or JSON, with the line of each key."""
