"""Reads from the ledger which slots jobs owe, by the rules of ``domain.runs.owed``.

Begin with ``pages``, which joins the steps. ``scope`` says which jobs are read, ``candidates``
finds their slots that may be undone, ``states`` reads the results of those, and ``needs`` adds what
they need. ``earlier`` counts the slots that a retry passes over.

Callers check rights; all functions raise StoreError.
"""
