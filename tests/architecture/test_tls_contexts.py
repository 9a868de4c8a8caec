"""Only ``everbell.tls`` builds the contexts of TLS clients."""

import re
from pathlib import Path

SOURCE = Path(__file__).resolve().parents[2] / "src" / "everbell"


def modules_with(pattern):
    paths = (path for path in SOURCE.rglob("*.py") if re.search(pattern, path.read_text()))
    return {str(path.relative_to(SOURCE)) for path in paths}


def test_no_other_module_builds_a_context():
    builders = modules_with(r"\b(SSLContext|create_\w+_context)\(")

    assert builders == {"tls.py", "serving/tls.py"}  # the second is the server's side


def test_no_module_leaves_the_context_to_a_library():
    clients = modules_with(r"\b(ClientSession|HTTPSConnection|SMTP_SSL|SSLConnection)[()]|urlopen")

    without_context = clients - modules_with(r"from everbell\.tls import")

    assert without_context == {
        "executors/container/api.py",  # it has no TLS
        "stores/rqlite/client.py",  # its caller passes the context
    }
