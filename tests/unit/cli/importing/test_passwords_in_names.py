"""A password in a crontab's command doesn't become a part of its job's name."""

import json
import re
import shlex
from pathlib import Path

import pytest

from everbell.compat.crontab import Source, parse_crontab
from everbell.compat.crontab.names import digest, slug

DUMP = "30 1 * * * mysqldump -u root -pS3CRETa1 shop\n"
OLD_NAME = "mysqldump-u-root-pS3CRETa1-shop"
"""The name that release 1.13 gives to the line `DUMP`."""
NEW_NAME = "mysqldump-u-root-p-shop"


def names_of(*commands):
    text = "".join(f"@daily {command}\n" for command in commands)
    return [entry.name for entry in parse_crontab(text, Source(name="c")).entries]


def stored_jobs(cli):
    assert cli("job", "list", "--json") == 0
    return {job["name"]: job for job in json.loads(cli.out)["data"]}


def import_crontab(cli, text, *options):
    Path("tab").write_text(text)
    assert cli("import", "crontab", "tab", *options) == 0, cli.err
    return stored_jobs(cli)


def rename(cli, job, name):
    assert cli("job", "edit", str(job["id"]), "--name", name) == 0, cli.err


def import_as(cli, name):
    [job] = import_crontab(cli, DUMP).values()
    rename(cli, job, name)
    return job


@pytest.mark.parametrize(
    "command",
    [
        "mysqldump -u root -pSECRET shop",
        "/usr/bin/mysqldump -p'a SECRET;b' shop",
        "$MYSQLDUMP -uroot -pSECRET shop",
        '"${MYSQL_BIN}" -pSECRET shop',
        "xtrabackup -pSECRET --backup",
        "sqlplus scott/SECRET@db @report.sql",
        "expdp system/SECRET full=y",
        "echo SECRET | sudo -S reboot",
        "dump --password=SECRET",
        "dump --password SECRET",
        "curl -u ann:SECRET http://a",
        "curl -u 'ann:$SECRET' http://a",
        "curl -fsSu 'ann:SECRET' http://a",
        'curl -H "X-Key: SECRET" http://a',
        "curl -H X-Api-Key:SECRET http://a",
        'curl -H "Authorization: Bearer SECRET" a',
        """curl -d '{"token":"SECRET"}' a""",
        "curl 'http://a/?b=1&key=SECRET'",
        "curl http://a/cron/SECRETSECRETSECRET",
        "sshpass -p SECRET ssh a",
        "redis-cli -a SECRET save",
        "java -Dkey.secret=SECRET -jar a",
        "export APP_PASSWORD=SECRET; program",
        "env PGPASSWORD=SECRET pg_dump",
        "psql postgres://ann:SECRET@db/shop",
        "psql 'host=db password=SECRET'",
        "sh -c 'mysqldump -pSECRET shop'",
        f"dump {'--option ' * 300} --password=SECRET",
    ],
    ids=lambda command: command[:40],
)
def test_a_name_does_not_depend_on_the_password(command):
    assert names_of(command.replace("SECRET", "S3CRETa1")) == names_of(
        command.replace("SECRET", "0therPw2")
    )


@pytest.mark.parametrize(
    "command",
    [
        "mysqldump -u root -p shop",
        'mysqldump -p"$PASSWORD" shop',
        "mysqldump -p$(cat /etc/pw) shop",
        "restic --password-file /etc/pw backup",
        "pg_dump --no-password shop",
        "docker exec -u www:www app cron",
        "sshpass -f /etc/pw ssh -p 22 a",
        "php artisan auth:clear-resets",
        "report --author=ann --sort-key=date",
        "curl --key /etc/ssl/a1.pem http://a/?task=mail",
    ],
)
def test_a_line_without_a_password_keeps_its_name(command):
    assert names_of(command) == [slug(command)]


def test_a_line_without_a_password_keeps_its_name_beside_one_with_a_password():
    assert names_of("mysqldump -pS3CRETa1 a", "mysqldump -p a")[1] == "mysqldump-p-a"


def test_the_name_of_a_second_line_has_no_digest_of_its_password():
    second = "PGPASSWORD=second pg_dump"

    assert names_of("PGPASSWORD=first pg_dump", second) == ["pg_dump", "pg_dump-2"]


def test_lines_that_differ_only_in_their_password_keep_their_jobs_in_any_order(cli):
    other = DUMP.replace("S3CRETa1", "0therPw2")
    before = import_crontab(cli, DUMP + other)

    after = import_crontab(cli, other + DUMP)

    assert sorted(after) == [NEW_NAME, f"{NEW_NAME}-2"]
    assert after == before


def test_a_second_import_renames_the_job(cli):
    job = import_as(cli, OLD_NAME)

    jobs = import_crontab(cli, DUMP)

    assert list(jobs) == [NEW_NAME]
    assert jobs[NEW_NAME] | {"version": 0, "updated_at": 0} == job | {"version": 0, "updated_at": 0}


def test_a_second_import_renames_the_job_when_the_password_has_changed(cli):
    job = import_as(cli, OLD_NAME)

    jobs = import_crontab(cli, DUMP.replace("S3CRETa1", "0therPw2"), "--prune")

    assert {name: job["id"] for name, job in jobs.items()} == {NEW_NAME: job["id"]}


def test_a_second_import_removes_a_digest_of_the_password(cli):
    import_as(cli, f"dump-{digest('mysqldump -u root -pS3CRETa1 shop')}")

    assert list(import_crontab(cli, DUMP)) == [NEW_NAME]


@pytest.mark.parametrize("name", ["nightly", f"{OLD_NAME}-nightly", f"my-{OLD_NAME}"])
def test_a_name_that_a_person_chose_stays(cli, name):
    import_as(cli, name)

    assert list(import_crontab(cli, DUMP)) == [name]


def test_a_chain_follows_the_renamed_job(cli):
    text = f"0 1 * * * prepare\n{DUMP}"
    rename(cli, import_crontab(cli, text)[NEW_NAME], OLD_NAME)
    assert cli("job", "edit", "prepare", "--then", OLD_NAME) == 0, cli.err

    jobs = import_crontab(cli, text)

    assert [link["job"] for link in jobs["prepare"]["then"]] == [NEW_NAME]


def test_watching_again_renames_the_job_and_keeps_its_ping_url(cli):
    [(name, job)] = import_crontab(cli, DUMP, "--watch").items()
    suffix = name[name.index("-in-cron-") :]
    rename(cli, job, OLD_NAME + suffix)

    jobs = import_crontab(cli, DUMP, "--watch")

    assert list(jobs) == [NEW_NAME + suffix]
    assert jobs[NEW_NAME + suffix]["ping_url"] == job["ping_url"]


def test_doctor_gives_advice_that_removes_the_password_and_does_not_print_it(cli):
    assert cli("job", "create", OLD_NAME, "--", "mysqldump", "-pS3CRETa1", "shop") == 0
    cli("doctor")
    assert "S3CRETa1" not in cli.out + cli.err
    [advice] = re.findall(r"`everbell (job edit \d+ --name [^`]+)`", " ".join(cli.out.split()))

    assert cli(*shlex.split(advice)) == 0, cli.err

    assert "S3CRETa1" not in "".join(stored_jobs(cli))
    cli("doctor")
    assert "reveals a password" not in cli.out
