"""No import touches the jobs of another crontab."""

from everbell.compat.crontab import Line, Owner, Stored, assign_names

WEB = Owner("web1", "one", "/srv/one/crontab")


def assigned(owner, *names, user="", copy=False, **stored):
    found = assign_names(
        [(name, Line(("sh", "-c", name), user)) for name in names],
        {name: Stored(str(whose), Line(("sh", "-c", name))) for name, whose in stored.items()},
        owner,
        copy=copy,
    )
    return found.names, found.adopted, found.same


def test_free_names_and_own_names_stay():
    assert assigned(WEB, "backup", "clean", clean=WEB) == (("backup", "clean"), False, ())


def test_a_clash_gets_the_name_of_the_host_or_of_the_user():
    other = Owner("web2", "one", "/srv/one/crontab")
    assert assigned(other, "backup", backup=WEB)[0] == ("backup-web2",)
    assert assigned(other, "backup", backup="")[0] == ("backup-web2",), "made by hand"
    assert assigned(other, "backup", backup="shop")[0] == ("backup-web2",), "of a file"
    two = Owner("web1", "two", "stdin")
    assert assigned(two, "backup", backup=WEB)[0] == ("backup-two",)
    third, first = Owner("web1", "", "/srv/three/crontab"), Owner("web1", "", "/srv/one/crontab")
    assert assigned(third, "backup", backup=first, user="three")[0] == ("backup-three",)


def test_a_job_keeps_its_name_when_the_one_that_it_clashed_with_is_gone():
    stored = {"backup-web1": Stored(str(WEB), Line(()))}
    assert assign_names([("backup", Line(("sh",)))], stored, WEB).names == ("backup-web1",)


def test_a_new_name_is_not_one_of_the_same_import_or_of_a_third_owner():
    other = Owner("web2", "one", "stdin")
    names = assigned(other, "backup", "backup-web2", backup=WEB)[0]
    assert names == ("backup-one", "backup-web2")
    third = Owner("web3", "", "x")
    names = assigned(other, "backup", **{"backup": WEB, "backup-web2": third, "backup-one": third})
    assert names[0] == ("backup-web2-one",)


def test_what_an_earlier_version_imported_is_taken_over_once():
    assert assigned(WEB, "backup", backup="crontab:crontab") == (("backup",), True, ())
    was = {"backup": Stored("crontab:crontab", Line(("another", "command")))}
    found = assign_names([("backup", Line(("sh",)))], was, WEB)
    assert found.names == ("backup-web1",)
    assert found.adopted is False


def test_the_same_crontab_under_another_owner_is_reported():
    folder, file = Owner("web1", "", "/etc/cron.d"), Owner("web1", "", "/etc/cron.d/tool")
    assert assigned(file, "clean", clean=folder)[2] == ("clean",)
    assert assigned(folder, "clean", clean=file)[2] == ("clean",)
    assert assigned(WEB, "clean", clean=WEB._replace(user=""))[2] == ("clean",)
    assert assigned(WEB, "clean", clean=WEB._replace(user="two"))[2] == ()
    assert assigned(WEB, "clean", clean=WEB._replace(host="web2"))[2] == ()


def test_a_moved_crontab_is_recognized_by_its_lines():
    moved = WEB._replace(path="/srv/new/tab")
    assert assigned(moved, "backup", "new", backup=WEB) == (("backup", "new"), False, ("backup",))
    assert assigned(moved, "backup", backup=WEB, user="two")[2] == (), "a crontab of another user"
    assert assigned(moved, "backup", backup=WEB, copy=True) == (("backup-one",), False, ())


def test_a_file_of_cron_d_may_get_another_name_and_so_another_prefix():
    line = Line(("sh", "-c", "clean"))
    old, new = Owner("web1", "", "/etc/cron.d/old"), Owner("web1", "", "/etc/cron.d/new")
    found = assign_names([("new-clean", line)], {"old-clean": Stored(str(old), line)}, new)
    assert found.names == ("old-clean",)
    assert found.same == ("old-clean",)
    found = assign_names([("new-clean", line)], {"old-clean": Stored(str(new), line)}, new)
    assert found.names == ("old-clean",), "after --take-over"
    assert found.same == (), "after --take-over"


def test_an_owner_is_never_longer_than_a_name():
    owners = {str(Owner("h", "", f"/{'x' * 300}/{end}")) for end in "ab"}
    assert len(owners) == 2
    assert max(len(owner) for owner in owners) <= 200
