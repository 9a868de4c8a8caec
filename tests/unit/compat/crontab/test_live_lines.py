"""Which crontab lines this machine's cron still runs."""

import shutil

import pytest

from everbell.compat.crontab.live import live_lines
from support.machines.fake_processes import run_in_cron, start_process

LINE = "0 3 * * * root dump"


def write(root, name, text=f"{LINE}\n"):
    path = root / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o644)
    return path


@pytest.mark.requires("root")
def test_a_line_with_the_same_words_is_live(cron_root):
    start_process(cron_root, "crond")
    path = write(cron_root, "etc/cron.d/shop")
    assert live_lines().place_of("0  3 * * *\troot dump ") == str(path)


@pytest.mark.requires("root")
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("shop.dpkg-old", f"{LINE}\n"),
        ("shop", f"#{LINE}\n"),
        ("shop", f"{LINE} --all\n"),
        ("shop", f"{LINE}\n99 * * * * root bad\n"),
    ],
)
def test_a_line_that_cron_does_not_read_is_not_live(cron_root, name, text):
    start_process(cron_root, "cron")
    write(cron_root, f"etc/cron.d/{name}", text)
    assert live_lines().place_of(LINE) == ""


def test_a_user_finds_a_line_in_their_own_crontab(cron_root):
    run_in_cron(cron_root, f"{LINE}\n")
    assert live_lines().place_of(LINE) == "your crontab"


@pytest.mark.parametrize(
    "process",
    [{"name": "sshd"}, {"name": "cron", "inner_pid": 7}, {"name": "cron", "state": "Z (zombie)"}],
)
def test_no_line_is_live_without_a_cron_of_this_machine(cron_root, process):
    run_in_cron(cron_root, f"{LINE}\n")
    start_process(cron_root, **process)
    assert live_lines().place_of(LINE) == ""


def test_a_cron_that_was_started_as_busybox_counts(cron_root):
    run_in_cron(cron_root, f"{LINE}\n")
    (start_process(cron_root, "busybox") / "cmdline").write_bytes(b"busybox\0crond\0-f\0")
    assert live_lines().place_of(LINE) == "your crontab"


def test_an_installed_line_is_live_if_no_process_can_be_seen(cron_root):
    run_in_cron(cron_root, f"{LINE}\n")
    shutil.rmtree(cron_root / "proc")
    assert live_lines().place_of(LINE) == "your crontab"
