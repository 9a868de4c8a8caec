"""The commands ``everbell run`` and ``everbell failed``.

Begin with ``run`` or ``failed``, which define them. ``outbox`` adds the runs that an application
has requested, but not yet passed on to Everbell. ``run_choice`` finds the run that a command
means, and ``run_fields`` and ``run_output`` show it.
"""
