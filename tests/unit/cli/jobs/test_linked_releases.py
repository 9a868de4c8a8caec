"""Relative paths keep a link such as ``current``, so that jobs follow the next release."""

import pytest

from everbell.cli.jobs.job_action import use_full_paths


@pytest.mark.parametrize("field", ["action", "check"])
@pytest.mark.parametrize(
    ("pwd", "typed", "expected"),
    [
        ("{root}/current", ".", "current"),
        ("{root}/current", "./later", "current/later"),
        ("{root}/current", "..", "releases"),
        ("{root}/current", "{root}/releases/1", "releases/1"),
        ("{root}", ".", "releases/1"),
        ("{root}/gone", ".", "releases/1"),
        (".", ".", "releases/1"),
        ("", ".", "releases/1"),
    ],
)
def test_paths_start_at_pwd_if_they_name_the_same_file(
    tmp_path, monkeypatch, field, pwd, typed, expected
):
    (tmp_path / "releases/1").mkdir(parents=True)
    (tmp_path / "current").symlink_to("releases/1")
    monkeypatch.chdir(tmp_path / "current")
    monkeypatch.setenv("PWD", pwd.format(root=tmp_path))
    directory = typed.format(root=tmp_path)
    with_directory = {"cwd": directory}
    with_program = {"argv": [f"{directory}/task"]}

    use_full_paths({field: with_directory}, {})
    use_full_paths({field: with_program}, {})

    assert with_directory["cwd"] == str(tmp_path / expected)
    assert with_program["argv"] == [str(tmp_path / expected / "task")]
