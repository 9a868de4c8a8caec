"""The steps of ``everbell import machine`` that call the API or print.

``plan`` fits the machine's sources to the stored jobs, and ``move`` switches over. The rules and
file changes are in ``everbell.importing``.
"""
