"""A file whose lines end with a carriage return alone is read like any other."""

import pytest

from everbell.cli.files.job_file.body import read_job_file
from everbell.cli.input_files import PART_OF_JOB, read_text
from everbell.compat import keiji
from everbell.config.files import read_document
from everbell.config.limited_files import CONFIGURATION
from everbell.config.schema import Server, ServerTls
from everbell.domain.errors import ConfigError, UsageError
from everbell.serving.tls import certificate_of

CONFIGURATIONS = {
    "everbell.toml": '# ours\n[database]\nname = "shop"\n',
    "everbell.yml": "# ours\ndatabase:\n  name: shop\n",
    "djinn-scheduler.conf": '# ours\ndatabase {\n  name "shop"\n}\n',
}


@pytest.fixture
def saved(tmp_path):
    def save(name, text):
        path = tmp_path / name
        path.write_bytes(text.encode(errors="surrogateescape"))
        return path

    return save


@pytest.mark.parametrize("name", CONFIGURATIONS)
@pytest.mark.parametrize("end", ["\r", "\r\n"])
def test_a_configuration_has_its_settings_in_their_lines(saved, name, end):
    path = saved(name, CONFIGURATIONS[name].replace("\n", end))

    document = read_document(path)

    assert document.tree == {"database": {"name": "shop"}}
    assert document.lines["database", "name"] == 3


def test_a_comment_of_djinn_ends_at_a_carriage_return_among_other_line_ends(saved):
    path = saved("djinn-scheduler.conf", '# ours\rdatabase {\n  name "shop"\n}\n')

    assert read_document(path).tree == {"database": {"name": "shop"}}


@pytest.mark.parametrize("damage", ["\0", "\udcff"], ids=["NUL", "not UTF-8"])
def test_a_damaged_configuration_names_the_line(saved, damage):
    path = saved("everbell.toml", f"# one\r# two\r{damage}\r")

    with pytest.raises(ConfigError, match="line 3: "):
        read_document(path)


def test_a_file_of_jobs_may_have_a_final_newline(saved):
    path = saved("jobs.toml", '# ours\r[[jobs]]\rname = "a"\n')

    assert read_job_file(str(path)).body["jobs"] == [{"name": "a"}]


def test_a_file_of_jobs_that_is_not_text_names_the_line(saved):
    path = saved("jobs.yaml", "# one\r# two\r\udcff\r")

    with pytest.raises(UsageError, match="line 3: not UTF-8"):
        read_job_file(str(path))


def test_the_settings_of_keiji_are_separate(saved):
    path = saved("settings.conf", "TIME_ZONE=UTC\rDB_URL=tasks.db\r")

    settings = keiji.read_settings(read_text(str(path), CONFIGURATION))

    assert settings["DB_URL"] == "tasks.db"


def test_the_body_of_a_callback_keeps_its_carriage_returns(saved):
    path = saved("message.hl7", "MSH|a\rPID|b\r")

    assert read_text(str(path), PART_OF_JOB) == "MSH|a\rPID|b\r"


def test_a_certificate_that_openssl_cannot_read_names_the_line_ends(saved, tmp_path):
    saved("cert.pem", "-----BEGIN CERTIFICATE-----\rAAAA\r-----END CERTIFICATE-----\r")
    server = Server(tls=ServerTls(cert="cert.pem", key="key.pem"))

    with pytest.raises(ConfigError, match=r"cert\.pem has CR-only line ends"):
        certificate_of(server, str(tmp_path))
