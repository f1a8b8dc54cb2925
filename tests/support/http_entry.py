"""What tests of the HTTP entry share: a private authority, requests, and steady load."""

import http.client
import json
import os
import shutil
import socket
import ssl
import subprocess
import tarfile
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from attrs import Factory, define, frozen
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.support.dev import eventually
from tests.support.patience import PATIENCE_S
from tools.with_engine import traefik

Address = tuple[str, int]

TRAEFIK = "meshswarm-test-traefik:1"


def require() -> None:
    """Return if Traefik and pebble are installed; else skip the test."""
    if traefik() and shutil.which("pebble"):
        return
    problem = "Traefik 3 or pebble is not on the PATH; tools/with_engine.py installs them"
    pytest.skip(problem)


def put_traefik(folder: Path, *engines: str) -> None:
    """Create the image `TRAEFIK` in the engines with these URLs."""
    archive = folder / "traefik.tar"
    with tarfile.open(archive, "w", dereference=True) as packed:
        packed.add(str(traefik()), "bin/traefik")
        for loader in Path("/").glob("lib*/ld-linux*"):  # conda-forge's build starts with it
            packed.add(loader)
    imports = [
        subprocess.Popen(["docker", "-H", engine, "import", archive, TRAEFIK]) for engine in engines
    ]
    assert {0} == {process.wait() for process in imports}


def free_ports(count: int) -> list[int]:
    """Return free ports below those that the kernel gives out, so that they stay free."""
    found: list[int] = []
    while len(found) < count:
        port = 10_000 + int.from_bytes(os.urandom(4)) % 20_000
        if port not in found and not listens(("127.0.0.1", port)):
            found.append(port)
    return found


def listens(address: Address) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(address) == 0


@frozen
class Answer:
    status: int
    """0 if there is no response; `body` then says why."""
    body: str
    headers: dict[str, str] = Factory(dict)
    serial: str = ""
    """The serial number of the server's certificate."""


def connected(
    address: Address, host: str, tls: ssl.SSLContext | None, timeout_s: float = PATIENCE_S
) -> http.client.HTTPConnection:
    """Return a connection to the address, which never looks the host name up."""
    connection = http.client.HTTPConnection(host)
    connection.auto_open = 0
    plain = socket.create_connection(address, timeout_s)
    connection.sock = tls.wrap_socket(plain, server_hostname=host) if tls else plain
    return connection


def get(
    address: Address,
    host: str,
    path: str = "/",
    tls: ssl.SSLContext | None = None,
    headers: dict[str, str] | None = None,
    timeout_s: float = PATIENCE_S,
) -> Answer:
    try:
        with closing(connected(address, host, tls, timeout_s)) as connection:
            return ask(connection, path, headers)
    except OSError as error:
        return Answer(0, repr(error))


def ask(
    connection: http.client.HTTPConnection, path: str = "/", headers: dict[str, str] | None = None
) -> Answer:
    try:
        is_secure = isinstance(connection.sock, ssl.SSLSocket)
        serial = connection.sock.getpeercert()["serialNumber"] if is_secure else ""
        connection.request("GET", path, headers=headers or {})
        with connection.getresponse() as response:
            body = response.read().decode(errors="replace").strip()
            return Answer(response.status, body, dict(response.headers), serial)
    except (OSError, http.client.HTTPException) as error:
        return Answer(0, repr(error))


@contextmanager
def load(*requests: Callable[[], Answer], pause_s: float = 0.04) -> Iterator[list[Answer]]:
    """Repeat each request in a thread of its own while the block runs, and collect the answers."""
    answers: list[Answer] = []
    stop = threading.Event()

    def repeat(request: Callable[[], Answer]) -> None:
        while not stop.wait(pause_s):
            answers.append(request())

    threads = [threading.Thread(target=repeat, args=(request,)) for request in requests]
    for thread in threads:
        thread.start()
    try:
        yield answers
    finally:
        stop.set()
        for thread in threads:
            thread.join()


def self_signed(folder: Path, address: str) -> tuple[Path, Path]:
    """Return a certificate and its key for a server at this address."""
    certificate, key = folder / "server.pem", folder / "server.key"
    command = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=t"
    )
    files = ["-keyout", key, "-out", certificate, "-addext", f"subjectAltName=IP:{address}"]
    subprocess.run([*command.split(), *files], check=True, capture_output=True)
    return certificate, key


def site_certificate(
    *hosts: str,
    days: tuple[int, int] = (-1, 90),
    curve: type[ec.EllipticCurve] = ec.SECP256R1,
    common_name: str = "",
) -> tuple[bytes, bytes]:
    """Return a self-signed certificate that is valid between these days from now, and its key."""
    key = ec.generate_private_key(curve())
    name = x509.Name.from_rfc4514_string(f"CN={common_name or hosts[0]}")
    begin, end = (datetime.now(UTC) + timedelta(days=day) for day in days)
    made = x509.CertificateBuilder(
        name, name, key.public_key(), x509.random_serial_number(), begin, end
    )
    made = made.add_extension(x509.SubjectAlternativeName(map(x509.DNSName, hosts)), critical=False)
    pem, plain = serialization.Encoding.PEM, serialization.NoEncryption()
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, plain)
    return made.sign(key, hashes.SHA256()).public_bytes(pem), private


@define
class Authority:
    """pebble, with a name server of its own."""

    url: str
    roots: Path
    trust: ssl.SSLContext
    """Accepts the certificates that it issues."""
    log: Path
    names: Address
    """Where records of the name server are set."""

    @property
    def options(self) -> tuple[str, ...]:
        return f"--authority={self.url}", f"--authority-ca={self.roots}"

    @property
    def issued(self) -> int:
        return self.log.read_text().count("Issued certificate serial")

    def point(self, host: str, address: str) -> None:
        """Let the name lead to this address."""
        with closing(http.client.HTTPConnection(*self.names)) as connection:
            connection.request("POST", "/add-a", json.dumps({"host": host, "addresses": [address]}))
            assert connection.getresponse().status == 200


@contextmanager
def authority(folder: Path, address: str, http_port: int, dns_port: int = 0) -> Iterator[Authority]:
    """Run an authority at this address. It knows only the names that `point` has set, or those of
    the name server at `dns_port`."""
    acme, management, dns, names = free_ports(4)
    certificate, key = self_signed(folder, address)
    settings = {
        "listenAddress": f"{address}:{acme}",
        "managementListenAddress": f"{address}:{management}",
        "certificate": str(certificate),
        "privateKey": str(key),
        "httpPort": http_port,
    }
    (folder / "pebble.json").write_text(json.dumps({"pebble": settings}))
    off = [
        f"-{option}=" for option in ("http01", "https01", "tlsalpn01", "defaultIPv4", "defaultIPv6")
    ]
    usage = subprocess.run(["pebble-challtestsrv", "-h"], capture_output=True, check=False).stderr
    serving = "-dnsserver" if b"-dnsserver" in usage else "-dns01"  # newer versions renamed it
    off += ["-doh="] if b"-doh" in usage else []
    commands = (
        [
            "pebble-challtestsrv",
            f"{serving}={address}:{dns}",
            f"-management={address}:{names}",
            *off,
        ],
        ["pebble", f"-config={folder}/pebble.json", f"-dnsserver={address}:{dns_port or dns}"],
    )
    environment = {"PATH": os.environ["PATH"], "PEBBLE_VA_NOSLEEP": "1", "PEBBLE_AUTHZREUSE": "0"}
    log = folder / "pebble.log"
    with log.open("ab") as output, ExitStack() as stack:
        for command in commands:
            process = subprocess.Popen(command, env=environment, stdout=output, stderr=output)
            stack.callback(stack.enter_context(process).kill)
        eventually(lambda: all(listens((address, port)) for port in (acme, management, dns, names)))
        own = ssl.create_default_context(cafile=certificate)
        root = get((address, management), address, "/roots/0", own).body
        trust = ssl.create_default_context(cadata=root)
        yield Authority(f"https://{address}:{acme}/dir", certificate, trust, log, (address, names))
