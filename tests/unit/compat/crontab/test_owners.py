"""No import touches the jobs of another crontab.

A job's owner is the crontab that it came from: a host, a user and a path. `assign_names` returns:

- `names`: the name that each imported line gets;
- `same`: existing jobs that seem to come from this crontab under another owner, so would run twice;
- `adopted`: whether the import takes over jobs that an earlier version of Everbell has imported.
"""

import pytest

from everbell.compat.crontab import Line, Owner, Stored, assign_names

WEB = Owner(host="web1", user="one", path="/srv/one/crontab")
WEB2 = Owner(host="web2", user="one", path="stdin")
MOVED_WEB = WEB._replace(path="/srv/new/tab")
CRON_D = Owner(host="web1", user="", path="/etc/cron.d")
CRON_D_FILE = CRON_D._replace(path="/etc/cron.d/tool")
EARLIER_VERSION = "crontab:crontab"  # an earlier version stored only the file's name as the owner


def line(command, user=""):
    return Line(("sh", "-c", command), user)


def import_jobs(names, *, owner, existing, line_user="", copy=False):
    """Each job runs its own name as a command. `existing` has the stored jobs' owners by name."""
    wanted = [(name, line(name, line_user)) for name in names]
    stored = {name: Stored(str(its_owner), line(name)) for name, its_owner in existing.items()}
    return assign_names(wanted, stored, owner, copy=copy)


def test_free_names_and_own_names_stay():
    result = import_jobs(["backup", "clean"], owner=WEB, existing={"clean": WEB})

    assert result.names == ("backup", "clean")
    assert result.adopted is False
    assert result.same == ()


@pytest.mark.parametrize(
    "other_owner", [WEB, "", "shop"], ids=["another host", "made by hand", "a job file"]
)
def test_a_taken_name_gets_the_host_as_a_suffix(other_owner):
    on_web2 = WEB._replace(host="web2")

    result = import_jobs(["backup"], owner=on_web2, existing={"backup": other_owner})

    assert result.names == ("backup-web2",)


def test_a_name_that_is_taken_on_the_same_host_gets_the_user_as_a_suffix():
    of_user_two = Owner(host="web1", user="two", path="stdin")

    result = import_jobs(["backup"], owner=of_user_two, existing={"backup": WEB})

    assert result.names == ("backup-two",)


def test_without_a_user_the_suffix_is_the_directory_of_the_crontab():
    one = Owner(host="web1", user="", path="/srv/one/crontab")
    three = Owner(host="web1", user="", path="/srv/three/crontab")

    result = import_jobs(["backup"], owner=three, existing={"backup": one}, line_user="three")

    assert result.names == ("backup-three",)


def test_a_job_keeps_its_suffix_when_the_one_that_it_clashed_with_is_gone():
    stored = {"backup-web1": Stored(str(WEB), Line(()))}

    result = assign_names([("backup", Line(("sh",)))], stored, WEB)

    assert result.names == ("backup-web1",)


def test_a_new_name_avoids_the_other_names_of_the_same_import():
    result = import_jobs(["backup", "backup-web2"], owner=WEB2, existing={"backup": WEB})

    assert result.names == ("backup-one", "backup-web2")


def test_a_new_name_avoids_the_names_of_a_third_owner():
    third = Owner(host="web3", user="", path="x")
    existing = {"backup": WEB, "backup-web2": third, "backup-one": third}

    result = import_jobs(["backup"], owner=WEB2, existing=existing)

    assert result.names == ("backup-web2-one",)


def test_a_job_that_an_earlier_version_imported_is_adopted():
    result = import_jobs(["backup"], owner=WEB, existing={"backup": EARLIER_VERSION})

    assert result.names == ("backup",)
    assert result.adopted is True
    assert result.same == ()


def test_a_job_of_an_earlier_version_with_another_command_is_not_adopted():
    stored = {"backup": Stored(EARLIER_VERSION, Line(("another", "command")))}

    result = assign_names([("backup", Line(("sh",)))], stored, WEB)

    assert result.names == ("backup-web1",)
    assert result.adopted is False


@pytest.mark.parametrize(
    ("owner", "old_owner", "same"),
    [
        pytest.param(CRON_D_FILE, CRON_D, ("clean",), id="a file after its directory"),
        pytest.param(CRON_D, CRON_D_FILE, ("clean",), id="a directory after its file"),
        pytest.param(WEB, WEB._replace(user=""), ("clean",), id="first without a user"),
        pytest.param(WEB, WEB._replace(user="two"), (), id="another user is another crontab"),
        pytest.param(WEB, WEB._replace(host="web2"), (), id="another host is another crontab"),
    ],
)
def test_the_same_crontab_under_another_owner_is_reported(owner, old_owner, same):
    result = import_jobs(["clean"], owner=owner, existing={"clean": old_owner})

    assert result.same == same


def test_a_moved_crontab_is_recognized_by_its_lines():
    result = import_jobs(["backup", "new"], owner=MOVED_WEB, existing={"backup": WEB})

    assert result.names == ("backup", "new")
    assert result.adopted is False
    assert result.same == ("backup",)


def test_a_line_that_runs_as_another_user_is_no_sign_of_a_move():
    result = import_jobs(["backup"], owner=MOVED_WEB, existing={"backup": WEB}, line_user="two")

    assert result.same == ()


def test_a_crontab_that_is_declared_a_copy_gets_its_own_jobs():
    result = import_jobs(["backup"], owner=MOVED_WEB, existing={"backup": WEB}, copy=True)

    assert result.names == ("backup-one",)
    assert result.adopted is False
    assert result.same == ()


@pytest.mark.parametrize(
    ("stored_path", "same"),
    [
        pytest.param("/etc/cron.d/old", ("old-clean",), id="reported at first"),
        pytest.param("/etc/cron.d/new", (), id="not reported after --take-over"),
    ],
)
def test_a_job_keeps_its_prefix_when_its_file_in_cron_d_is_renamed(stored_path, same):
    stored = {"old-clean": Stored(str(CRON_D._replace(path=stored_path)), line("clean"))}
    renamed = CRON_D._replace(path="/etc/cron.d/new")

    result = assign_names([("new-clean", line("clean"))], stored, renamed)

    assert result.names == ("old-clean",)
    assert result.same == same


def test_owners_with_long_paths_are_cut_to_200_characters_and_stay_distinct():
    long_directory = "/" + "x" * 300

    first = str(Owner(host="h", user="", path=f"{long_directory}/a"))
    second = str(Owner(host="h", user="", path=f"{long_directory}/b"))

    assert first != second
    assert len(first) <= 200
    assert len(second) <= 200
