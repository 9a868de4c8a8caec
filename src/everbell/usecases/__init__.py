"""Use cases, by subject. Each checks the rights of its actor. This package is not public."""
