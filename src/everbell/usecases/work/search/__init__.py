"""Finds the *undone* slots: those that failed or were missed, and still need a run.

``domain.work.slots`` has the rules, and this package applies them to the run history. Begin with
``pages``, which joins the steps. ``scope`` says which jobs are read, ``candidates`` finds their
slots that may be undone, ``states`` reads the results of those, and ``needs`` adds the slots of
other jobs that they depend on.

Callers check rights; all functions raise StoreError.
"""
