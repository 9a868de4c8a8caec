"""A YAML key without a value, as when the only line below it is commented out."""

import pytest

JOB = "jobs:\n- name: a\n  action:\n    kind: command\n    argv: [date]\n"


@pytest.fixture
def apply(cli, tmp_path):
    def apply(text):
        (tmp_path / "jobs.yaml").write_text(text)
        return cli("apply", "-f", "jobs.yaml")

    return apply


@pytest.mark.parametrize("line", ["    env:", "  tags:", "  description:", "owner:", "project:"])
def test_an_optional_key_can_be_removed(cli, apply, line):
    assert apply(f"{JOB}{line}\n") == 2

    assert "line 6" in cli.err
    assert "has no value" in cli.err
    assert "hint: remove it, or write " in cli.err


def test_a_required_key_gets_an_example(cli, apply):
    assert apply(JOB.replace(" [date]", "")) == 2

    assert "has no value" in cli.err
    assert "hint: the program and its arguments" in cli.err


def test_an_empty_schedule_means_no_schedule(apply):
    assert apply(f"{JOB}  schedule:\n") == 0
