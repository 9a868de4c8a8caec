"""The rules and file changes that move a machine's crontabs and timers into Everbell, and back.

``everbell import machine --move`` creates a job for each crontab line and systemd timer, and
switches these *originals* off. ``everbell service uninstall`` switches them on again. Nothing here
prints or calls the API; ``cli/importing`` does both. ``compat`` parses crontabs and timers.

Start with ``record`` (what a move writes down). Then read ``sources`` (what can be imported),
``batches`` (the planned jobs), ``originals`` (the switch) and ``drift`` (later edits of originals).
"""
