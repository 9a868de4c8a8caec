"""The queries about work, on all databases. ``ports.work`` describes them."""
