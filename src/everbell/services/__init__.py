"""The use cases that programs may call, under the names that releases gave them.

These modules only re-export ``everbell.usecases``. A name that is listed here stays in every later
release. Everbell itself doesn't import them.
"""
