"""Questions about the ledger: ``everbell why``, ``verify`` and ``simulate``."""
