"""The ledger: what happens to each slot, and why."""
