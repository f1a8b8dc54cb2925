"""Use each app through its own pages and API: install it, write to it, and read everything back."""

import base64
import copy
import itertools
import re
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from pathlib import PurePosixPath
from typing import Any, ClassVar, Self
from urllib.parse import urlsplit

from tools.apps.browser import Browser, RequestFailed
from tools.apps.ledger import Found, Item, Kind

PASSWORD = "example-password-1"
PREFIX = "visit-"
"""The names of our writes begin with it, and those of an app's own examples do not."""

PAGE = 50
"""Rows in one page of a list. Gitea allows no more."""

Row = dict[str, Any]


class Client(ABC):
    """A user of one app. All methods raise `RequestFailed`."""

    sends_mail: ClassVar[bool] = False
    """Whether a worker sends a mail for each text, with its name in the subject."""

    def __init__(self, browser: Browser) -> None:
        self._browser = browser
        self._login: dict[str, str] = {}
        self.waited: set[str] = set()
        """The visits that began before the replica that answered them, if the app tells."""

    def through(self, address: str) -> Self:
        """Return a client with the same login, which connects to this address."""
        other = copy.copy(self)
        other._browser = Browser(self._browser.url, address)
        return other

    def answers(self, path: str = "/") -> bool:
        """Return whether the app serves this page, or redirects to another."""
        try:
            self._browser.page(path)
        except RequestFailed:
            return False
        return True

    def install(self) -> None:  # noqa: B027 - not every app has such steps
        """Take the new app through its first steps."""

    def is_installed(self) -> bool:
        """Return whether the app has come back after `install`."""
        return self.answers()

    def log_in(self) -> None:  # noqa: B027 - not every app has a login
        """Get the key for all further requests, and create the place for the writes."""

    @abstractmethod
    def write(self, name: str) -> Iterator[Item]:
        """Write a text and upload a file, and yield each as soon as the app has confirmed it."""

    @abstractmethod
    def _listed(self) -> Iterator[tuple[Item, bytes | str]]:
        """Yield all that the app lists, each with its content or the path of its download."""

    def read_back(self) -> Found:
        """Return all of our writes that the app lists, and download each file."""
        return {
            item: self._download(content) if isinstance(content, str) else content
            for item, content in self._listed()
            if item.name.startswith(PREFIX)
        }

    def _download(self, path: str) -> bytes | None:
        """Return None if the app itself says twice that it cannot serve the file."""
        for _ in range(2):
            try:
                return self._browser.download(path, self._login)
            except RequestFailed as error:
                if error.cause not in ("404", "500"):
                    raise
        return None

    def _api(self, path: str, sent: object = None, headers: Mapping[str, str] = {}) -> Any:
        return self._browser.api(path, {**self._login, **headers}, sent)

    def _upload(self, path: str, field: str, file: Item, **texts: str) -> Any:
        """Submit a form that has the file under this field, and further fields with texts."""
        parts = {f'name="{name}"': text for name, text in texts.items()}
        parts[f'name="{field}"; filename="{file.name}.txt"'] = file.content.decode()
        form = "".join(
            f"--part\r\nContent-Disposition: form-data; {names}\r\n\r\n{text}\r\n"
            for names, text in parts.items()
        )
        headers = {"Content-Type": "multipart/form-data; boundary=part"}
        return self._api(path, f"{form}--part--\r\n".encode(), headers)


def _pages(fetch: Callable[[int], list[Row]]) -> Iterator[Row]:
    """Yield the rows of all pages. `fetch` gets the number of a page, beginning with 0."""
    for number in itertools.count():
        yield from (rows := fetch(number))
        if len(rows) < PAGE:
            return


def _basic(user: str) -> dict[str, str]:
    return {"Authorization": f"Basic {base64.b64encode(f'{user}:{PASSWORD}'.encode()).decode()}"}


class WordPress(Client):
    """Uploads a file to the media library, and publishes a post."""

    _API = "/?rest_route=/wp/v2"

    def install(self) -> None:
        """Fill in the installer's form."""
        form = {"weblog_title": "Blog", "user_name": "admin", "admin_email": "admin@example.org"}
        form |= {"admin_password": PASSWORD, "admin_password2": PASSWORD}
        self._browser.page("/wp-admin/install.php?step=2", form)

    def log_in(self) -> None:
        """Log in as a browser does. So all later requests show that the session has survived."""
        self._browser.page("/wp-login.php")
        self._browser.page("/wp-login.php", {"log": "admin", "pwd": PASSWORD})
        nonce = self._browser.page("/wp-admin/admin-ajax.php?action=rest-nonce")
        self._login = {"Cookie": self._browser.cookies, "X-WP-Nonce": nonce}

    def write(self, name: str) -> Iterator[Item]:
        """Send two requests."""
        file, text = Item(Kind.FILE, name), Item(Kind.TEXT, name)
        headers = {
            "Content-Type": "text/plain",
            "Content-Disposition": f"attachment; filename={name}.txt",
        }
        self._api(f"{self._API}/media", file.content, headers)
        yield file
        post = {"title": name, "content": text.content.decode(), "status": "publish"}
        self._api(f"{self._API}/posts", post)
        yield text

    def _listed(self) -> Iterator[tuple[Item, bytes | str]]:
        for post in self._rows("posts", "title.raw,content.raw"):
            yield Item(Kind.TEXT, post["title"]["raw"]), post["content"]["raw"].encode()
        for file in self._rows("media", "source_url"):
            path = urlsplit(file["source_url"]).path
            yield Item(Kind.FILE, PurePosixPath(path).stem), path

    def _rows(self, kind: str, fields: str) -> Iterator[Row]:
        path = f"{self._API}/{kind}&context=edit&orderby=id&_fields={fields}&per_page={PAGE}"
        return _pages(lambda number: self._api(f"{path}&offset={number * PAGE}"))


class Redmine(Client):
    """Files an issue with an attachment. The worker then sends a mail to another member."""

    sends_mail = True

    def install(self) -> None:
        """Change the first password, load the default trackers and roles, and enable the API."""
        self._submit("/login", "/login", username="admin", password="admin")
        passwords = {"new_password": PASSWORD, "new_password_confirmation": PASSWORD}
        self._submit("/my/password", "/my/password", password="admin", **passwords)
        self._submit("/admin", "/admin/default_configuration", lang="en")
        self._submit("/admin", "/settings/edit", **{"settings[rest_api_enabled]": "1"})

    def _submit(self, page: str, action: str, **form: str) -> None:
        token = re.search(r'name="csrf-token" content="([^"]+)', self._browser.page(page))
        if token is None:
            raise RequestFailed(page, "no form")
        self._browser.page(action, {"authenticity_token": token[1], **form})

    def log_in(self) -> None:
        """Create a project, and a member who wants every mail."""
        account = self._api("/my/account.json", headers=_basic("admin"))
        self._login = {"X-Redmine-API-Key": account["user"]["api_key"]}
        self._api("/projects.json", {"project": {"name": "Site", "identifier": "site"}})
        reader = {"login": "reader", "firstname": "Rita", "lastname": "Reader"}
        reader |= {"mail": "reader@example.org", "password": PASSWORD, "mail_notification": "all"}
        member = {
            "user_id": self._api("/users.json", {"user": reader})["user"]["id"],
            "role_ids": [self._api("/roles.json")["roles"][0]["id"]],
        }
        self._api("/projects/site/memberships.json", {"membership": member})

    def write(self, name: str) -> Iterator[Item]:
        """Send two requests. The upload counts as confirmed once an issue has it."""
        file, text = Item(Kind.FILE, name), Item(Kind.TEXT, name)
        binary = {"Content-Type": "application/octet-stream"}
        token = self._api("/uploads.json", file.content, binary)["upload"]["token"]
        issue = {"project_id": "site", "subject": name, "description": text.content.decode()}
        uploads = [{"token": token, "filename": f"{name}.txt"}]
        self._api("/issues.json", {"issue": {**issue, "uploads": uploads}})
        yield from (file, text)

    def _listed(self) -> Iterator[tuple[Item, bytes | str]]:
        path = f"/issues.json?include=attachments&sort=id&limit={PAGE}"
        for issue in _pages(lambda number: self._api(f"{path}&offset={number * PAGE}")["issues"]):
            yield Item(Kind.TEXT, issue["subject"]), issue["description"].encode()
            for file in issue["attachments"]:
                name = file["filename"].removesuffix(".txt")
                yield Item(Kind.FILE, name), f"/attachments/download/{file['id']}"


class Gitea(Client):
    """Files an issue and attaches a file. Every tenth visit also commits a file."""

    _REPOSITORY = "/api/v1/repos/owner/site"

    def __init__(self, browser: Browser) -> None:
        super().__init__(browser)
        self._committing = threading.Lock()

    def install(self) -> None:
        """Submit the installer's form with the values that it suggests."""
        inputs = r'<input[^>]* name="(\w+)"[^>]* value="([^"]*)"'
        form = dict(re.findall(inputs, self._browser.page("/")))
        form |= {"db_type": "sqlite3", "app_url": f"{self._browser.url}/"}
        form |= {"admin_name": "owner", "admin_email": "owner@example.org"}
        form |= {"admin_passwd": PASSWORD, "admin_confirm_passwd": PASSWORD}
        self._browser.page("/", form | {"password_algorithm": "pbkdf2"})

    def is_installed(self) -> bool:
        """Return whether the app has replaced the installer, which has no API."""
        try:
            self._api("/api/v1/version")
        except RequestFailed:
            return False
        return True

    def log_in(self) -> None:
        """Create a token and a repository."""
        wanted = {"name": "visits", "scopes": ["all"]}
        token = self._api("/api/v1/users/owner/tokens", wanted, _basic("owner"))["sha1"]
        self._login = {"Authorization": f"token {token}"}
        self._api("/api/v1/user/repos", {"name": "site", "auto_init": True})

    def write(self, name: str) -> Iterator[Item]:
        """Send two or three requests."""
        text, file, commit = (Item(kind, name) for kind in (Kind.TEXT, Kind.FILE, Kind.COMMIT))
        issue = {"title": name, "body": text.content.decode()}
        number = self._api(f"{self._REPOSITORY}/issues", issue)["number"]
        yield text
        self._upload(f"{self._REPOSITORY}/issues/{number}/assets", "attachment", file)
        yield file
        # Gitea refuses one of two commits that overlap, which would count as a failed request.
        if name.endswith("0") and self._committing.acquire(blocking=False):
            try:
                content = base64.b64encode(commit.content).decode()
                self._api(f"{self._REPOSITORY}/contents/{name}", {"content": content})
            finally:
                self._committing.release()
            yield commit

    def _listed(self) -> Iterator[tuple[Item, bytes | str]]:
        path = f"{self._REPOSITORY}/issues?limit={PAGE}"
        for issue in _pages(lambda number: self._api(f"{path}&page={number + 1}")):
            yield Item(Kind.TEXT, issue["title"]), issue["body"].encode()
            for file in issue["assets"]:
                name = file["name"].removesuffix(".txt")
                yield Item(Kind.FILE, name), f"/attachments/{file['uuid']}"
        for entry in self._api(f"{self._REPOSITORY}/git/trees/main")["tree"]:
            yield Item(Kind.COMMIT, entry["path"]), f"{self._REPOSITORY}/raw/{entry['path']}"


class Shop(Client):
    """Places an order with an upload. The worker then sends a mail with that upload."""

    sends_mail = True

    def write(self, name: str) -> Iterator[Item]:
        """Send one request."""
        file, text, began_s = Item(Kind.FILE, name), Item(Kind.TEXT, name), time.monotonic()
        answer = self._upload("/order", "file", file, ref=name, note=text.content.decode())
        if answer["uptime_s"] < time.monotonic() - began_s:
            self.waited.add(name)
        yield from (file, text)

    def _listed(self) -> Iterator[tuple[Item, bytes | str]]:
        for order in self._api("/orders")["orders"]:
            yield Item(Kind.TEXT, order["ref"]), order["note"].encode()
            yield Item(Kind.FILE, order["ref"]), f"/uploads/{order['id']}"
