"""The first line of a script, as the kernel reads it."""

import pytest

from everbell.domain.attempts.shebang import read_shebang


@pytest.mark.parametrize(
    ("script", "said"),
    [
        ("#!/bin/bash\necho", ("/bin/bash", "", "bash")),
        ("#! /bin/sh -eu\necho", ("/bin/sh", "-eu", "sh")),
        ("#!/bin/bash -e -u\r\n", ("/bin/bash", "-e -u", "bash")),
        ("#!/usr/bin/env python3\n", ("/usr/bin/env", "python3", "python")),
        ("#!/opt/app/bin/python3.11\n", ("/opt/app/bin/python3.11", "", "python")),
        ("#!/usr/bin/env -S A=1 node --x\n", ("/usr/bin/env", "-S A=1 node --x", "node")),
        ("#!/usr/bin/perl -w\n", ("/usr/bin/perl", "-w", "perl")),
        ("#!/usr/bin/env\n", ("/usr/bin/env", "", "env")),
        ("#!\necho", None),
        ("console.log(1)", None),
        (" #!/bin/sh", None),
    ],
)
def test_the_first_line_names_the_interpreter(script, said):
    assert read_shebang(script) == said
