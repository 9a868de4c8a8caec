"""The list, form and messages of alerts. Begin with ``alerts``."""
