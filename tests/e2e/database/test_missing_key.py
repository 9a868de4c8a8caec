"""A machine that kept its old `.everbell` file after `secret rekey`."""

from support.processes import program


def test_the_start_and_doctor_notice_a_missing_key(new_node):
    node = new_node()
    (node.directory / "value").write_text("swordfish")
    node.cli("secret", "set", "A", "-f", "value")
    file = node.directory / ".everbell"
    old = file.read_bytes()
    node.cli("secret", "rekey")
    assert "lacks the key" not in node.cli("doctor", check=False)
    file.write_bytes(old)
    doctor = program.run(["doctor"], node.directory)
    assert doctor.returncode == 1
    assert "lacks the key of `A`" in doctor.stdout
    node.start()
    assert "lacks the key of `A`" in node.log()
