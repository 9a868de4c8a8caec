"""The dashboard: pages that are rendered on the server, and call the same use cases as the API."""
