"""A node calls nginx, which demands a client certificate."""

import shutil
import socket
import subprocess

import pytest

from support.processes.free_ports import free_port
from support.processes.nodes import until
from support.requirements import PROGRAM_PATH
from support.servers.certificates import make_certificates

pytestmark = pytest.mark.requires("nginx")
NGINX = """
daemon off; master_process off; pid pid;
events {{}}
http {{
  client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .;
  uwsgi_temp_path .; scgi_temp_path .; access_log off;
  server {{
    listen 127.0.0.1:{port} ssl;
    ssl_certificate server.pem; ssl_certificate_key server.key;
    ssl_client_certificate ca.pem; ssl_verify_client on;
    return 200 "hello $ssl_client_s_dn";
  }}
}}
"""


@pytest.fixture
def files(tmp_path_factory):
    directory = tmp_path_factory.mktemp("nginx")
    make_certificates(directory)
    return directory


@pytest.fixture
def action(files):
    port = free_port()
    (files / "conf").write_text(NGINX.format(port=port))
    command = [shutil.which("nginx", path=PROGRAM_PATH), "-p", files, "-c", "conf", "-e", "stderr"]
    tls = {"ca": (files / "ca.pem").read_text(), "client": "${secret.PEM}"}
    with subprocess.Popen(command, cwd=files) as process:
        try:
            until(lambda: not socket.create_connection(("127.0.0.1", port)).close(), 30, "nginx")
            yield {"kind": "http", "url": f"https://localhost:{port}/", "tls": tls}
        finally:
            process.kill()


def identity(files, name):
    return (files / f"{name}.pem").read_text() + (files / f"{name}.key").read_text()


@pytest.fixture
def node(new_node, files, action):
    node = new_node()
    node.start()
    secret = {"value": identity(files, "node"), "hosts": ["localhost"]}
    assert node.call("PUT", "/api/v1/secrets/PEM", secret)[0] < 300
    job = {"name": "bill", "action": action, "check": action, "retry": {"max": 3}}
    node.make("/api/v1/jobs", job)
    return node


def test_the_next_run_presents_a_rotated_certificate(node, files):
    before = node.cli("job", "run", "bill", "--wait")
    node.make("/api/v1/secrets/PEM/rotate", {"value": identity(files, "server")})
    after = node.cli("job", "run", "bill", "--wait")

    assert "hello CN=node" in before
    assert "hello CN=localhost" in after
    line_of_key = (files / "node.key").read_bytes().splitlines()[2]
    for path in node.directory.rglob("*"):
        assert not path.is_file() or line_of_key not in path.read_bytes()


def test_unusable_pem_fails_without_a_retry(node, files):
    node.make("/api/v1/secrets/PEM/rotate", {"value": (files / "node.key").read_text()})

    node.cli("job", "run", "bill", "--wait", check=False)

    (run,) = node.runs()
    assert run["state"] == "failed"
    assert run["attempt"] == 1
    assert "tls.client (secret 'PEM') must have a certificate" in run["error"]


def test_the_rules_of_secrets_apply(node, action):
    elsewhere = action | {"url": action["url"].replace("localhost", "127.0.0.1")}

    _, refusal = node.call("POST", "/api/v1/jobs", {"name": "other", "action": elsewhere})

    assert "is limited to localhost" in str(refusal)
    assert node.call("DELETE", "/api/v1/secrets/PEM")[0] == 409
