"""The benchmark of a quiet project beside hostile clients."""
