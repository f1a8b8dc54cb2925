"""Alerts reach a real SMTP server on loopback, and the URL that names it is read."""

import asyncio
import email
import email.policy
import socket
from contextlib import asynccontextmanager

import pytest
from aiosmtpd.smtp import SMTP, AuthResult

from meshswarm.cluster.outbound.smtp_client import send_mail
from meshswarm.errors import Invalid
from meshswarm.model.mail import mail_route_of
from tests.features.alerts.test_delivery import WORKER, alerting, hurry, view_of  # noqa: F401
from tests.support.alerts import own_certificate
from tests.support.managers import until

pytestmark = pytest.mark.filterwarnings("ignore:Requiring AUTH while not requiring TLS")

LOGIN, TO = "ada@example.com:s%C3%A9s%2Fame@", "?to=ops+prod@example.com"


class Mailbox:
    def __init__(self):
        self.address, self.mails, self.logins, self.refuses = "", [], [], lambda _: False

    def authenticate(self, _server, _session, _envelope, _mechanism, login):
        self.logins.append(login.password.decode())
        return AuthResult(success=login == (b"ada@example.com", "sés/ame".encode()), handled=False)

    async def handle_RCPT(self, _server, _session, envelope, address, _options):  # noqa: N802
        envelope.rcpt_tos.append(address)
        return "550 unknown" if address.startswith("gone") else "250 OK"

    async def handle_DATA(self, _server, _session, envelope):  # noqa: N802
        mail = email.message_from_bytes(envelope.content, policy=email.policy.default)
        if self.refuses(mail):
            return "554 this looks like spam"
        self.mails.append((envelope.mail_from, envelope.rcpt_tos, mail))
        return "250 OK"

    def subjects(self):
        return [mail["Subject"] for *_, mail in self.mails]


@asynccontextmanager
async def mail_server(starttls=None, tls=None):
    box, sessions = Mailbox(), []

    def session():
        options = {"tls_context": starttls, "auth_required": bool(starttls or tls)}
        options |= {"authenticator": box.authenticate, "auth_require_tls": tls is None}
        sessions.append(SMTP(box, hostname="mail", **options))
        return sessions[-1]

    server = await asyncio.get_running_loop().create_server(session, "127.0.0.1", 0, ssl=tls)
    box.address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    async with server:
        yield box
        server.abort_clients()


@pytest.fixture
def tls(tmp_path, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(file := tmp_path / "mail.pem"))
    return own_certificate(file)


async def test_an_alert_arrives_as_a_mail_and_no_output_has_the_password(tmp_path, tls, capsys):
    async with mail_server(tls) as box, alerting(tmp_path, 1) as (cluster, _):
        url = f"smtp://{LOGIN}{box.address}{TO}"
        assert 0 == await cluster.command("alert", "add", "ops", "--mail", url)
        assert 0 == await cluster.command("alert", "test", "ops")
        await cluster.members[0].propose(WORKER)
        await until(lambda: len(box.mails) == 2)
        assert 0 == await cluster.command("alert", "ls", "-o", "json")

    sender, recipients, mail = box.mails[1]
    assert ("ada@example.com", ["ops+prod@example.com"]) == (sender, recipients)
    assert "[prod] TEST: alerts reach the receiver ops" == box.subjects()[0]
    assert mail["Subject"].startswith("[prod] FIRING: node w1 is down")
    assert "try `meshswarm node ls`" in mail.get_content()
    said = "".join(capsys.readouterr())
    assert ("ops+prod@example.com via 127.0.0.1" in said, "2Fame" in said) == (True, False)


async def test_a_mail_that_a_filter_refuses_blocks_no_later_one(tmp_path):
    async with mail_server() as box, alerting(tmp_path, 1) as (cluster, _):
        box.refuses = lambda mail: "FIRING" in mail["Subject"]
        await cluster.command("alert", "add", "ops", "--mail", f"smtp://{box.address}{TO}&tls=none")
        await cluster.members[0].propose(WORKER)
        await until(lambda: box.mails and not view_of(cluster.members[0]).notifications)

    assert "REFUSED: the mail server refused the message with 554" in box.subjects()[0]


async def test_a_quoted_text_adds_no_header_and_does_not_end_the_mail(tls):
    text = "größe =?utf-8?q?=0D=0ABcc:_eve@example.com?= " + "long " * 300 + "end\n.\nQUIT"
    async with mail_server(tls=tls) as box:
        assert "" == await send_mail(mail_route_of(f"smtps://{LOGIN}{box.address}{TO}"), text)

    ((_, _, mail),) = box.mails
    assert (None, text.splitlines()) == (mail["Bcc"], mail.get_content().splitlines())
    assert (True, True) == (mail["Subject"].startswith("größe"), len(mail["Subject"]) <= 120)


async def test_a_password_goes_only_to_a_server_with_a_trusted_certificate(tmp_path):
    async with mail_server() as plain, mail_server(own_certificate(tmp_path / "pem")) as other:
        urls = (f"smtp://{LOGIN}{box.address}{TO}" for box in (plain, other))
        errors = [await send_mail(mail_route_of(url), "text") for url in urls]

    assert "offers no STARTTLS" in errors[0]
    assert "the mail server's certificate is not trusted" in errors[1]
    assert [] == plain.logins + other.logins + plain.mails + other.mails


@pytest.mark.parametrize(
    ("login", "query", "error"),
    [
        ("ada:wrong@", TO, "the login with 535"),
        ("", TO, "the sender with 530; check the login"),
        (LOGIN, "?to=gone@example.com", "the recipient with 550"),
    ],
)
async def test_a_refusal_names_its_step(tls, login, query, error):
    async with mail_server(tls) as box:
        said = await send_mail(mail_route_of(f"smtp://{login}{box.address}{query}"), "text")

    assert said.startswith(f"the mail server refused {error}")


async def test_a_closed_port_is_named():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        route = mail_route_of(f"smtp://127.0.0.1:{closed.getsockname()[1]}{TO}")
        said = await send_mail(route, "text")

    assert "the leader cannot reach the mail server: Connection refused" == said


@pytest.mark.parametrize(
    ("url", "port", "sender"),
    [
        ("smtp://key:x@h?to=a@b.c", 587, "a@b.c"),
        ("smtps://me%40b.c:x@h/?to=a@b.c", 465, "me@b.c"),
        ("smtp://h?to=a@b.c&tls=none&from=node@b.c", 25, "node@b.c"),
        ("smtp://[::1]:2525?to=a@b.c", 2525, "a@b.c"),
    ],
)
def test_the_port_and_the_sender_have_defaults(url, port, sender):
    route = mail_route_of(url)
    assert (port, sender, "a@b.c") == (route.port, route.sender, route.recipient)


@pytest.mark.parametrize(
    "url",
    [
        "https://u:sesame@h?to=a@b.c",
        "smtp://u:sesame@h",
        "smtp://u:sesame@h?to=a@b.c,d@b.c",
        "smtp://u:sesame@h?to=a@b.c&to=d@b.c",
        "smtp://u:sesame@h?to=a@b.c%0D%0ADATA",
        "smtp://u:sesame@h?to=a@b.c&from=me",
        "smtp://u:sesame@h?to=a@b.c&tls=none",
        "smtp://u:sesame@h?to=a@b.c&tls=maybe",
        "smtp://u:12/sesame@h?to=a@b.c",
        "smtp://u:12?sesame@h?to=a@b.c",
        "smtp://u:12#sesame@h?to=a@b.c",
    ],
)
def test_a_wrong_url_is_refused_without_being_repeated(url):
    with pytest.raises(Invalid) as refusal:
        mail_route_of(url)
    assert "sesame" not in f"{refusal.value} {refusal.value.hint}"
