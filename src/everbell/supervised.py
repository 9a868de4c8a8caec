"""``python -m everbell.supervised SCRIPT [ARGUMENT...]``: lets a restart finish a program's jobs.

The script is ``manage.py scheduled_jobs_runner``, or one that calls ``Everbell.run``.
"""

import runpy
import sys
from pathlib import Path

from everbell.bootstrap.supervised_program import fork_program

_USAGE = "usage: python -m everbell.supervised SCRIPT [ARGUMENT...]"
_EXIT_USAGE = 2


def _main() -> None:
    """Run the script as ``python SCRIPT`` would, in the child of a supervisor."""
    del sys.argv[0]
    if not sys.argv or not Path(sys.argv[0]).is_file():
        sys.stderr.write(f"{_USAGE}\nSCRIPT must be a Python file, such as manage.py\n")
        sys.exit(_EXIT_USAGE)
    script = Path(sys.argv[0]).absolute()

    if (exit_code := fork_program()) is not None:
        sys.exit(exit_code)

    if not sys.flags.safe_path:  # `-m` has put the working directory there
        sys.path[0] = str(script.resolve().parent)
    runpy.run_path(str(script), run_name="__main__")


if __name__ == "__main__":
    _main()
