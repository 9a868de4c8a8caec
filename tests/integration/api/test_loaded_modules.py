"""A command loads few use cases. A node loads all, because an upgrade may replace its files."""

import subprocess
import sys

RARE = "everbell.usecases.jobs.left_undone"


def is_loaded_after(code):
    program = f"import sys\n{code}\nprint({RARE!r} in sys.modules)"
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True, timeout=60
    )
    return done.stdout == "True\n"


def test_a_command_leaves_out_a_use_case_that_it_does_not_call():
    assert not is_loaded_after("import everbell.bootstrap.standalone")


def test_a_node_loads_a_use_case_before_its_first_request():
    code = "from everbell.bootstrap import node_api; node_api._load_before_upgrade()"

    assert is_loaded_after(code)
