"""DNS providers on loopback, each with the zone `example.test`: BIND, and a mock of Cloudflare."""

import base64
import json
import subprocess
import threading
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from ipaddress import ip_address
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import dns.message
import dns.query
import dns.rcode
import dns.tsigkeyring
import dns.update
import dns.zone
from attrs import Factory, define

from meshswarm.model.entry import DnsSettings
from tests.support.dev import eventually
from tests.support.http_entry import free_ports
from tests.support.patience import PATIENCE_S
from tools.rig import packages

HERE, ZONE = "127.0.0.1", "example.test"
TOKEN = base64.b64encode(b"the token of the tests' provider").decode()

Row = tuple[str, str, str, int]
"""A record's name, type, value and TTL."""

NAMED = """
key "cluster" {{ algorithm hmac-sha256; secret "{token}"; }};
controls {{ }};
options {{
  directory "{folder}"; pid-file none; session-keyfile none;
  listen-on port {port} {{ {host}; }}; listen-on-v6 {{ none; }};
  recursion no; dnssec-validation no; notify no;
}};
zone "example.test" {{
  type primary; file "zone";
  allow-transfer {{ key cluster; }};
  update-policy {{ grant cluster zonesub {types}; }};
}};
"""


def _settings(provider: str, **options: str) -> DnsSettings:
    zones = (ZONE,)
    return DnsSettings(
        provider=provider, secret="token", zones=zones, options=options, challenge_wait_s=0
    )


@define
class Bind:
    host: str
    port: int
    process: subprocess.Popen[bytes]

    @property
    def options(self) -> list[str]:
        """The options of `entry dns`."""
        given = [f"--option={key}={value}" for key, value in self.settings.options.items()]
        return [*given, "--provider=rfc2136", "--secret=token", f"--zone={ZONE}"]

    @property
    def settings(self) -> DnsSettings:
        return _settings("rfc2136", host=self.host, port=str(self.port), key_name="cluster")

    def add(self, name: str, kind: str, value: str, ttl: int = 3_600) -> None:
        update = dns.update.UpdateMessage(ZONE, keyring=self._keys())
        update.add(
            f"{name}.", ttl, kind, {"CNAME": f"{value}.", "MX": f"10 {value}."}.get(kind, value)
        )
        assert dns.rcode.NOERROR == dns.query.tcp(update, self.host, PATIENCE_S, self.port).rcode()

    def rows(self) -> set[Row]:
        parts = dns.query.xfr(
            self.host, ZONE, port=self.port, keyring=self._keys(), relativize=False
        )
        return {
            (name.to_text(True), record.rdtype.name, record.to_text().rstrip("."), ttl)
            for name, ttl, record in dns.zone.from_xfr(parts, relativize=False).iterate_rdatas()
            if record.rdtype.name not in ("SOA", "NS")
        }

    def answers(self, name: str) -> list[str]:
        """Return the addresses that a resolver gets for the name."""
        query = dns.message.make_query(name, "A")
        found = dns.query.tcp(query, self.host, PATIENCE_S, self.port).answer
        return sorted(node.to_text() for some in found for node in some if node.rdtype.name == "A")

    def _keys(self) -> Any:
        return dns.tsigkeyring.from_text({"cluster": TOKEN})


@contextmanager
def bind(
    folder: Path, types: str = "A AAAA TXT CNAME MX NS", more: str = "", host: str = HERE
) -> Iterator[Bind]:
    """Run a name server that asks no other. The key may change records of these types, and the zone
    begins with the line `more`."""
    home, (port,) = packages.from_debian("bind", packages.BIND), free_ports(1)
    (folder := folder / "bind").mkdir()
    head = "$TTL 60\n@ SOA ns.test. me.test. 1 60 60 60 1\n@ NS ns.test.\n"
    (folder / "zone").write_text(f"{head}{more}\n")
    (folder / "conf").write_text(
        NAMED.format(token=TOKEN, folder=folder, port=port, types=types, host=host)
    )
    command = [home / "usr/sbin/named", "-g", "-4", "-n1", "-c", folder / "conf"]
    libraries = {"LD_LIBRARY_PATH": ":".join(map(str, home.glob("**/lib/*-linux-gnu")))}
    with (folder / "log").open("wb") as log, ExitStack() as stack:
        process = stack.enter_context(subprocess.Popen(command, env=libraries, stderr=log))
        stack.callback(process.kill)
        eventually(lambda: process.poll() is not None or " running\n" in Path(log.name).read_text())
        assert process.poll() is None, Path(log.name).read_text()
        yield Bind(host, port, process)


class RefusalError(Exception):
    """Has the status of HTTP, Cloudflare's code and its message."""


@define
class Cloudflare:
    """The calls for zones and DNS records of Cloudflare's API, version 4.

    Paths, fields, pages and the limits of the TTL follow the API's reference, as the types of the
    SDK `cloudflare-python` have it. The rules for proxied records and for CNAMEs follow the pages
    under `dns/manage-dns-records` of `cloudflare-docs`. Neither lists the codes of errors, so those
    are as other clients report them.
    """

    port: int = 0
    records: list[dict[str, Any]] = Factory(list)
    writes: list[str] = Factory(list)
    """The method of each request that has changed a record."""
    history: list[set[Row]] = Factory(list)
    """The records after each of those requests. The API changes one record at a time."""
    refusal: RefusalError | None = None
    calls: int = 0
    most_calls: int = 1_200
    """Further calls are refused, as for five minutes at Cloudflare."""
    writes_left: int = 1_000
    """After this many writes, the token may only read."""

    @property
    def settings(self) -> DnsSettings:
        return _settings("cloudflare", api_url=f"http://{HERE}:{self.port}/client/v4")

    def add(self, name: str, kind: str, value: str, ttl: int = 3_600, **more: Any) -> None:
        body = {"name": name, "type": kind, "content": value, "ttl": ttl, **more}
        body |= {"priority": 10} if kind == "MX" else {}
        self.records.append(self._checked(body, uuid.uuid4().hex))

    def rows(self) -> set[Row]:
        return {
            (record["name"], record["type"], record["content"], record["ttl"])
            for record in self.records
        }

    def answer(self, method: str, url: str, authorization: str, body: Any) -> dict[str, Any]:
        """Return the fields of a successful answer. Raises `RefusalError`."""
        self.calls += 1
        if self.calls > self.most_calls:
            raise RefusalError(429, 971, "Please wait")
        if self.refusal:
            raise self.refusal
        if authorization != f"Bearer {TOKEN}":
            raise RefusalError(403, 9109, "Invalid access token")
        parts = urlsplit(url)
        query = {key: int(value) for key, value in parse_qsl(parts.query)}
        match method, parts.path.removeprefix("/client/v4/").split("/"):
            case "GET", ["zones"]:
                assert 5 <= query["per_page"] <= 50
                zone = {"id": "z1", "name": ZONE, "status": "active", "name_servers": ["ns.test"]}
                return _page([zone], **query)
            case "GET", ["zones", "z1", "dns_records"]:
                return _page(self.records, **query)
            case "POST" | "PUT" | "DELETE", ["zones", "z1", "dns_records", *ids]:
                return {"result": self._write(method, "".join(ids), body)}
        raise RefusalError(404, 7000, "No route for that URI")

    def _write(self, method: str, record_id: str, body: Any) -> dict[str, Any]:
        if len(self.writes) >= self.writes_left:
            raise RefusalError(403, 10000, "Authentication error")
        others = [record for record in self.records if record["id"] != record_id]
        if method != "POST" and others == self.records:
            raise RefusalError(404, 81044, "Record does not exist.")
        new = [] if method == "DELETE" else [self._checked(body, record_id or uuid.uuid4().hex)]
        self.records = [*others, *new]
        self.writes.append(method)
        self.history.append(self.rows())
        return new[0] if new else {"id": record_id}

    def _checked(self, body: dict[str, Any], record_id: str) -> dict[str, Any]:
        """Return the whole record. PUT overwrites, so a field that it lacks gets its default."""
        name, kind, content, ttl = (body[key] for key in ("name", "type", "content", "ttl"))
        is_proxiable = kind in ("A", "AAAA", "CNAME")
        faults = (
            not f".{name}".endswith(f".{ZONE}"),
            ttl != 1 and not 60 <= ttl <= 86_400,
            body.get("proxied") and not is_proxiable,
            kind in ("A", "AAAA") and (ip_address(content).version == 4) != (kind == "A"),
            kind == "TXT" and not content[0] == content[-1] == '"',
        )
        if any(faults):
            raise RefusalError(400, 1004, "DNS Validation Error")
        for record in (x for x in self.records if x["name"] == name and x["id"] != record_id):
            if (record["type"], record["content"]) == (kind, content):
                raise RefusalError(400, 81058, "An identical record already exists.")
            if is_proxiable and record["proxiable"] and "CNAME" in (kind, record["type"]):
                raise RefusalError(400, 81053, "A record with that host already exists.")
        defaults = {"proxied": False, "comment": None, "tags": [], "settings": {}, "meta": {}}
        fixed = {"id": record_id, "proxiable": is_proxiable}
        return defaults | body | fixed | {"ttl": 1 if body.get("proxied") else ttl}


def _page(items: list[dict[str, Any]], page: int, per_page: int) -> dict[str, Any]:
    some = items[(page - 1) * per_page : page * per_page]
    info = {"page": page, "per_page": per_page, "count": len(some), "total_count": len(items)}
    return {"result": some, "result_info": {**info, "total_pages": -(-len(items) // per_page)}}


@contextmanager
def cloudflare() -> Iterator[Cloudflare]:
    """Serve the mock on loopback."""
    mock = Cloudflare()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = json.loads(self.rfile.read(int(self.headers["Content-Length"] or 0)) or "null")
            status, whole = 200, {"success": True, "errors": [], "messages": []}
            try:
                whole |= mock.answer(self.command, self.path, self.headers["Authorization"], body)
            except RefusalError as error:
                status, code, message = error.args
                errors = [{"code": code, "message": message}]
                whole |= {"success": False, "errors": errors, "result": None}
            self.send_response(status)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(whole).encode())

        do_POST = do_PUT = do_DELETE = do_GET  # noqa: N815 -- http.server looks for these names

        def log_message(self, *_: object) -> None:
            """Keep quiet."""

    with HTTPServer((HERE, 0), Handler) as server:
        mock.port = server.server_port
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield mock
        finally:
            server.shutdown()


def addresses(provider: Bind | Cloudflare, name: str) -> list[str]:
    """Return the values of the name's A and AAAA records."""
    return sorted(x[2] for x in provider.rows() if x[0] == name and x[1] in ("A", "AAAA"))
