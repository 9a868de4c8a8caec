"""In a real browser: nginx authenticates people, and names them to the dashboard in headers.

nginx has TLS and the manual's settings for the prefix /cron/, and asks for a password below
/cron/ui/. It puts `ann` into the group `ops`, whose members are operators. `bob` is a viewer,
and no access rule matches `eve`.
"""

import json
import socket
import subprocess
from contextlib import ExitStack, closing

import pytest
from playwright.sync_api import expect

from support.manual.pages import ROOT, blocks
from support.processes.free_ports import free_port
from support.processes.nodes import STEADY_NODE, NodeProcess, until
from support.servers.certificates import make_certificates

pytestmark = [
    pytest.mark.requires("nginx"),
    pytest.mark.timeout(480),
    pytest.mark.xdist_group("proxy"),
]
expect.set_options(timeout=120_000)  # other tests use the machine

PASSWORD = "swordfish"
SECRET = "0123456789abcdef" * 4
ACCESS = '[sign_in]\naccess = ["operator group=ops", "viewer email=bob@example.com"]\n'
LOGIN = f"""
    auth_basic "Everbell";
    auth_basic_user_file passwords;
    proxy_set_header X-Forwarded-Email $remote_user@example.com;
    proxy_set_header X-Forwarded-Groups $groups;
    proxy_set_header X-Everbell-Proxy {SECRET};
}}"""
NGINX = """
daemon off; master_process off; pid nginx.pid; error_log stderr; events {}
http { access_log off; client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .;
  uwsgi_temp_path .; scgi_temp_path .;
  map $remote_user $groups { ann "staff,ops"; default staff; }
  server { listen 127.0.0.1:%d ssl; ssl_certificate server.pem; ssl_certificate_key server.key;
    %s } }
"""


def example(page, language, start):
    examples = blocks(ROOT / "docs/how-to" / page, language)
    [text] = [block.text for block in examples if block.text.startswith(start)]
    return text


def write_nginx_files(directory, port, node_port):
    make_certificates(directory)
    passwords = [f"{name}:{{PLAIN}}{PASSWORD}\n" for name in ("ann", "bob", "eve")]
    (directory / "passwords").write_text("".join(passwords))
    api = example("deploy.md", "nginx", "location").replace("9091", str(node_port))
    pages = api.replace("/cron/", "/cron/ui/").replace(f"{node_port}/", f"{node_port}/ui/")
    (directory / "nginx.conf").write_text(NGINX % (port, api + pages.replace("}", LOGIN)))


@pytest.fixture(scope="module")
def port():
    return free_port()


@pytest.fixture(scope="module")
def node(port, tmp_path_factory):
    directory = tmp_path_factory.mktemp("proxy")
    proxy = example("sign-in.md", "toml", "[sign_in.proxy]")
    proxy = proxy.replace("output of openssl rand -hex 32", SECRET)
    config = STEADY_NODE.replace("[node]", f'public_url = "https://127.0.0.1:{port}/cron"\n[node]')
    with closing(NodeProcess(directory / "node", config + ACCESS + proxy)) as made:
        made.start()
        write_nginx_files(directory, port, made.port)
        command = ["nginx", "-p", directory, "-c", "nginx.conf", "-e", "stderr"]
        with subprocess.Popen(command) as nginx:
            try:
                until(lambda: socket.create_connection(("127.0.0.1", port)), 20, "nginx").close()
                yield made
            finally:
                nginx.terminate()


@pytest.fixture
def visit(browser, node, port):
    """Open a page in a new browser, and give nginx a person's name and password."""
    with ExitStack() as contexts:

        def open_page(person, path):
            login = {"username": person, "password": PASSWORD}
            context = browser.new_context(http_credentials=login, ignore_https_errors=True)
            page = contexts.enter_context(context).new_page()
            page.set_default_timeout(120_000)
            page.goto(f"https://127.0.0.1:{port}/cron/ui/{path}")
            return page

        yield open_page


def listed(node, *words):
    return json.loads(node.cli(*words, "--json"))["data"]


def test_a_person_gets_the_requested_page_and_a_secure_cookie_without_a_second_login(visit):
    page = visit("ann", "limits")

    expect(page.get_by_role("heading", level=1)).to_have_text("Limits")
    expect(page.locator(".who")).to_have_text("ann@example.com")
    [session] = [cookie for cookie in page.context.cookies() if "session" in cookie["name"]]
    assert session["secure"] is True


def test_a_person_runs_a_job_and_follows_its_output(visit, node, tmp_path):
    script = f"echo one; until test -e {tmp_path}/go; do sleep 0.1; done; echo two"
    node.make("/jobs", {"name": "talks", "action": {"kind": "script", "text": script}})
    page = visit("ann", "jobs/talks")

    page.get_by_role("button", name="Run now").click()
    expect(page.locator(".log li")).to_have_text(["one"])

    (tmp_path / "go").touch()
    expect(page.locator(".log li")).to_have_text(["one", "two"])


def test_a_form_saves_a_change_in_the_persons_name(visit, node):
    page = visit("ann", "limits")

    page.get_by_role("link", name="New limit").click()
    page.get_by_label("Name", exact=True).fill("db")
    page.get_by_role("button", name="Save").click()

    expect(page.get_by_role("status")).to_have_text("Saved db")
    assert [limit["name"] for limit in listed(node, "limit", "list")] == ["db"]
    assert "ann@example.com" in json.dumps(listed(node, "audit", "--limit", "1"))


def test_a_viewer_is_offered_no_change(visit):
    page = visit("bob", "limits")

    expect(page.locator(".who")).to_have_text("bob@example.com")
    expect(page.get_by_role("link", name="New limit")).to_have_count(0)


def test_a_person_without_an_access_rule_gets_no_session(visit, node):
    page = visit("eve", "limits")

    expect(page.get_by_role("alert")).to_contain_text("eve@example.com")
    assert "eve@example.com" not in node.cli("sign-in", "list", "--json")
