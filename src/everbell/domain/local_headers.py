"""The headers that only a command and the node on the same machine exchange, over their socket."""

LOCAL_USER_HEADER = "x-everbell-local-user"
"""The name for the audit log, percent-encoded; empty = the usual one."""
LOCAL_VERSION_HEADER = "x-everbell-local-version"
"""The node's version, in the response of ``/healthz``."""
