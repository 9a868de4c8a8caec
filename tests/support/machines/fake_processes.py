"""The processes of a fake machine, such as the one of the fixture `cron_root`."""


def start_process(root, name, pid=300, *, state="S (sleeping)", inner_pid=""):
    """Add a process to /proc. One in a container has an `inner_pid`."""
    directory = root / f"proc/{pid}"
    directory.mkdir(parents=True, exist_ok=True)
    status = f"Name:\t{name}\nState:\t{state}\nNSpid:\t{pid}\t{inner_pid}\n"
    (directory / "status").write_text(status)
    return directory


def run_in_cron(root, text):
    """Start a cron, and make `crontab -l` print this text. It needs no root."""
    start_process(root, "cron")
    program = root / "usr/bin/crontab"
    program.parent.mkdir(parents=True, exist_ok=True)
    program.with_suffix(".txt").write_text(text)
    program.write_text('#!/bin/sh\nexec cat "$0.txt"\n')
    program.chmod(0o755)
