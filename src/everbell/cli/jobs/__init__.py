"""The ``everbell job`` commands.

Start with ``job``, which has the group and the simple commands. ``job_options`` has ``create`` and
``edit``. Their options are in ``definition_options``, and in ``job_action`` for what a job runs.
"""
