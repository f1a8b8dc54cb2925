"""Send HTTP requests to one site, each over a new connection, as separate visitors would."""

import http.client
import json
import socket
import ssl
from collections.abc import Mapping
from contextlib import closing
from typing import Any
from urllib.parse import urlencode, urlsplit

CONNECT_S = 5.0
ANSWER_S = 150.0
"""A request fails if its answer takes longer. The entry may hold it for 120 s of that time."""

KEEPALIVE_S = 45
"""When a silent connection is probed, as in Chrome. Nothing else ends a wait for a lost host."""

_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
_TLS.check_hostname, _TLS.verify_mode = False, ssl.CERT_NONE  # the certificates are self-signed


class RequestFailed(Exception):
    """A request got no answer, or not the expected one."""

    def __init__(self, request: str, cause: str, body: bytes = b"") -> None:
        super().__init__(f"{request}: {cause} {body[:300].decode(errors='replace')}")
        self.cause = cause
        """The status, such as `502`, or the kind of the error."""


class Browser:
    """A visitor of the site `url`, whose name stands for the IP address `address`."""

    def __init__(self, url: str, address: str) -> None:
        self.url, self._address = url, address
        self._cookies: dict[str, str] = {}

    def page(self, path: str, form: Mapping[str, str] | None = None) -> str:
        """Get a page or submit a form, with the cookies of earlier pages. Follow no redirect."""
        headers = {"Cookie": self.cookies, "Content-Type": "application/x-www-form-urlencoded"}
        body = None if form is None else urlencode(form).encode()
        answer, content = self._exchange(path, body, headers)
        for cookie in answer.headers.get_all("Set-Cookie", ()):
            name, _, value = cookie.partition(";")[0].partition("=")
            self._cookies[name] = value
        return content.decode()

    @property
    def cookies(self) -> str:
        """Return the header with the cookies that the pages have set."""
        return "; ".join(f"{name}={value}" for name, value in self._cookies.items())

    def api(self, path: str, headers: Mapping[str, str], sent: object = None) -> Any:
        """Return the JSON document of a GET, or of a POST if bytes or a document are sent."""
        if not (sent is None or isinstance(sent, bytes)):
            sent, headers = (
                json.dumps(sent).encode(),
                {"Content-Type": "application/json", **headers},
            )
        _, content = self._exchange(path, sent, headers)
        try:
            return json.loads(content)
        except ValueError as error:
            raise RequestFailed(path, "not JSON", content) from error

    def download(self, path: str, headers: Mapping[str, str]) -> bytes:
        """Return the content of a file."""
        return self._exchange(path, None, headers)[1]

    def _exchange(
        self, path: str, body: bytes | None, headers: Mapping[str, str]
    ) -> tuple[http.client.HTTPResponse, bytes]:
        site = urlsplit(self.url)
        try:
            with closing(http.client.HTTPConnection(site.netloc)) as link:
                link.sock = socket.create_connection((self._address, site.port or 443), CONNECT_S)
                link.sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
                link.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_S)
                if site.scheme == "https":
                    link.sock = _TLS.wrap_socket(link.sock, server_hostname=site.hostname)
                link.sock.settimeout(ANSWER_S)
                link.request("GET" if body is None else "POST", path, body, dict(headers))
                answer = link.getresponse()
                content = answer.read()
        except (OSError, http.client.HTTPException) as error:
            raise RequestFailed(path, type(error).__name__) from error
        if answer.status >= 400:
            raise RequestFailed(path, str(answer.status), content)
        return answer, content
