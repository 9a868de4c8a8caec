"""The package's docstring is the one list of the rules that check a command."""

import pkgutil
import re

from everbell.domain import command_checks


def test_the_list_names_exactly_the_modules_in_the_folder():
    listed = re.findall(r"(?m)^- ``(\w+)``", command_checks.__doc__)

    modules = {module.name for module in pkgutil.iter_modules(command_checks.__path__)}

    assert set(listed) == modules
