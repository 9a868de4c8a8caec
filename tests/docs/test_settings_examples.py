"""A new `everbell.toml` is short, and works with what the manual tells a reader to do with it."""

import os
import re
import tomllib

import pytest

from everbell.config.fields import all_fields
from everbell.config.loader import load_settings
from everbell.config.template import config_text, short_config_text, write_database
from everbell.domain.errors import ConfigError
from support.callers.cli import everbell
from support.manual.pages import PAGES, ROOT, blocks

EXAMPLES = {
    f"{page.relative_to(ROOT)}:{block.line}": block.text
    for page in PAGES
    for block in blocks(page, "toml")
    if "[[jobs]]" not in block.text
}
SETTING = re.compile(r"(?m)^# (?=[\w.]+ = )")
HEADING = re.compile(r"(?m)^# (?=\[\w+\]$)")


def names_in(tree, prefix=""):
    for key, value in tree.items():
        if prefix + key in all_fields():
            yield prefix + key
        else:
            yield from names_in(value, f"{prefix}{key}.")


REMINDERS = 'alerts.remind_at = "09:00"\n'


def load(path, text):
    path.write_text(text)
    return load_settings(path, {})


def test_init_writes_a_file_that_fits_on_a_screen_and_config_init_writes_all(tmp_path):
    everbell(tmp_path, os.environ, "init", "short").check_returncode()
    text = (tmp_path / "short/everbell.toml").read_text()
    assert text == REMINDERS + short_config_text()
    assert len(text.splitlines()) <= 24
    assert max(map(len, text.splitlines())) <= 80
    everbell(tmp_path, os.environ, "config", "init", "complete").check_returncode()
    assert (tmp_path / "complete/everbell.toml").read_text() == config_text()


def test_the_manual_has_examples():
    assert len(EXAMPLES) >= 10


@pytest.mark.parametrize("place", EXAMPLES)
def test_an_example_can_be_appended(tmp_path, place):
    alone = tomllib.loads(EXAMPLES[place])
    assert tomllib.loads(short_config_text() + EXAMPLES[place]) == alone
    assert set(names_in(alone)) <= all_fields().keys()


def test_without_their_marks_the_lines_set_the_defaults(tmp_path):
    path = tmp_path / "everbell.toml"
    defaults = load(path, short_config_text())
    loaded = load(path, HEADING.sub("", SETTING.sub("", short_config_text())))
    assert loaded.settings == defaults.settings
    assert sum(origin != "default" for origin in loaded.origins.values()) == 10


def test_a_line_without_its_heading_gets_a_hint(tmp_path):
    with pytest.raises(ConfigError) as refused:
        load(tmp_path / "everbell.toml", short_config_text().replace("# timezone", "timezone"))
    assert "write `timezone` under the heading `server`" in refused.value.hint


def test_a_dotted_name_under_a_heading_gets_its_line_and_a_hint(tmp_path):
    """The guides name settings like this, so people append them to the file like this."""
    for field in all_fields().values():
        for heading in ("engine", field.section):
            with pytest.raises(ConfigError) as refused:
                load(tmp_path / "everbell.toml", f"[{heading}]\n{field.name} = 1\n")
            assert "everbell.toml:2" in refused.value.message
            assert f"write `{field.key}` under the heading `{field.section}`" in refused.value.hint


@pytest.mark.parametrize("heading", ["", "[engine]"])
def test_a_key_with_a_dot_without_its_heading_gets_a_hint(tmp_path, heading):
    with pytest.raises(ConfigError) as refused:
        load(tmp_path / "everbell.toml", f'{heading}\nsmtp.host = "mail"\n')
    assert "write `smtp.host` under the heading `notifications`" in refused.value.hint


@pytest.mark.parametrize("text", [short_config_text(), config_text()], ids=["short", "complete"])
def test_the_login_of_a_database_is_stored_only_in_a_generated_file(tmp_path, text):
    path = tmp_path / "everbell.toml"
    parts = {"addr": "db:5432", "password": 'a\\1"'}
    path.write_text(text)
    assert write_database(path, parts)
    assert tomllib.loads(path.read_text())["database"] == parts
    assert not write_database(path, parts)
