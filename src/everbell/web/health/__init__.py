"""The overview, and the jobs on it that need attention. Begin with ``overview``."""
