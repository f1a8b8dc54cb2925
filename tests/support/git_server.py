"""A real git server on loopback with one repository, over HTTP, HTTPS, SSH and git's protocol.

with git_server(tmp_path) as server:
    commit_id = server.commit({"shop/compose.yml": text, "gone": None}, message="Open the shop")
    url = server.url("http")
"""

import fcntl
import getpass
import json
import os
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
from base64 import b64decode
from contextlib import ExitStack, contextmanager, suppress
from functools import cached_property
from http.server import BaseHTTPRequestHandler
from pathlib import Path, PurePath
from socketserver import ThreadingTCPServer

import pytest

from meshswarm.features.git.program.clone import deploy_key, fingerprints

UNPACKED = Path(sys.prefix, "ssh-server")
"""The files of sshd's packages. Installing them would add a service and a user to this machine."""

VARIABLES = {"PATH": os.environ["PATH"], "HOME": os.devnull, "GIT_CONFIG_NOSYSTEM": "1"}


@contextmanager
def git_server(tmp_path, name="repo", object_format="sha1"):
    """Yield a server whose repository `NAME.git` is empty and has the default branch `main`."""
    with ExitStack() as stack:
        server = GitServer(Path(tempfile.mkdtemp(prefix="git-", dir=tmp_path)), name, stack)
        server.git("init", "--bare", "--template=", "-bmain", f"--object-format={object_format}")
        yield server


class GitServer:
    """Serves from threads, so it also answers while the test's event loop is busy."""

    def __init__(self, folder, name, stack):
        self.folder, self.repository = folder, folder / f"{name}.git"
        self.token = ""
        """If set, HTTP and HTTPS need this password, with any user."""
        self.requests = 0
        """The number of connections, also of those that hang. A poll over HTTP makes two."""
        self.logins = []
        """`USER:PASSWORD` of each HTTP request that had a login."""
        self.answer = lambda _path: None
        """May return (status, headers, body), which replaces git's answer to an HTTP request."""
        self.statuses = []
        """The commit and the document of each status that Gitea's API got with the token."""
        self._stack, self._ports, self._connections = stack, {}, set()
        self._answering = threading.Event()
        self._answering.set()
        self.change_host_key()

    def git(self, *arguments, given=b""):
        """Run git in the repository, and return its output."""
        words = ["git", f"--git-dir={self.repository}", *arguments]
        return subprocess.check_output(words, input=given, env=VARIABLES).decode().strip()

    def head(self, branch="main"):
        """Return the id of the branch's commit; it is empty if the branch does not exist."""
        return self.git("for-each-ref", "--format=%(objectname)", f"refs/heads/{branch}")

    def commit(self, files, message="Change", author="Ada", branch="main", parent=None):
        """Push a commit that changes these paths, and return its id. A new branch forks from main.

        A value is text or bytes (executable if it begins with `#!`), a `Path` for a link, None to
        delete a file or folder, or (mode, id). With `parent`, an id or "", it is a force-push.
        """
        parent = (self.head(branch) or self.head()) if parent is None else parent
        author = author if "<" in author else f"{author} <author@example.com>"
        stream = f"commit refs/heads/{branch}\ncommitter {author} now\n".encode() + _data(message)
        stream += f"from {parent}\n".encode() if parent else b""
        for path, content in files.items():
            stream += _change(path, content)
        self.git("fast-import", "--quiet", "--force", "--date-format=now", given=stream)
        return self.head(branch)

    def force_push(self, commit_id, branch="main"):
        """Set the branch to any commit."""
        self.git("update-ref", f"refs/heads/{branch}", commit_id)

    def delete_branch(self, branch="main"):
        self.git("update-ref", "-d", f"refs/heads/{branch}")

    def allow(self, public_key):
        """Let this key log in over SSH."""
        with (self.folder / "authorized_keys").open("a") as file:
            file.write(f"restrict {public_key}\n")

    def change_host_key(self):
        """Give the SSH server a new key, and set `fingerprint`."""
        private, public = deploy_key("")
        (self.folder / "host_key").touch(0o600)
        (self.folder / "host_key").write_bytes(private)
        (self.fingerprint,) = fingerprints(f"host {public}")

    @contextmanager
    def hanging(self):
        """Accept connections, but answer them only after the block."""
        self._answering.clear()
        try:
            yield
        finally:
            self._answering.set()

    @cached_property
    def ca(self):
        """The certificate that clients of HTTPS must trust."""
        words = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=git"
        words += " -addext subjectAltName=IP:127.0.0.1 -keyout tls.key -out tls.pem"
        subprocess.run(words.split(), cwd=self.folder, check=True, capture_output=True)
        return (self.folder / "tls.pem").read_bytes()

    def url(self, scheme="http"):
        """Return the repository's URL. The first call for a scheme opens its port."""
        if scheme not in self._ports:
            self._ports[scheme] = self._listen(scheme)
        place = f"127.0.0.1:{self._ports[scheme]}"
        if scheme == "ssh":
            return f"ssh://{getpass.getuser()}@{place}{self.repository}"
        return f"{scheme}://{place}/{self.repository.name}"

    def _listen(self, scheme):
        words, tls = None, None
        if scheme == "git":
            words = ["git", "daemon", "--inetd", "--export-all", f"--base-path={self.folder}"]
        elif scheme == "ssh":
            words = [*sshd_command(self.folder), "-ie", "-f/dev/null", f"-h{self.folder}/host_key"]
            words += [f"-oAuthorizedKeysFile={self.folder}/authorized_keys", "-oStrictModes=no"]
            words += ["-oAcceptEnv=GIT_PROTOCOL", f"-oSetEnv=HOME={self.folder}"]
            words += ["-oKexAlgorithms=curve25519-sha256", "-oPasswordAuthentication=no"]
        elif scheme == "https":
            assert self.ca
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            tls.load_cert_chain(self.folder / "tls.pem", self.folder / "tls.key")

        def serve(connection, peer, _listener):
            self.requests += 1
            self._connections.add(connection)
            self._answering.wait()
            with suppress(ConnectionError, ssl.SSLError):  # clients give up, and are killed
                if words:
                    ends = {"stdin": connection, "stdout": connection, "stderr": subprocess.DEVNULL}
                    subprocess.run(words, env=VARIABLES, check=False, **ends)
                elif tls:
                    with tls.wrap_socket(connection.dup(), server_side=True) as wrapped:
                        _Http(wrapped, peer, self)
                else:
                    _Http(connection, peer, self)
            self._connections.discard(connection)

        listener = self._stack.enter_context(ThreadingTCPServer(("127.0.0.1", 0), serve))
        listener.socket.listen(128)
        threading.Thread(target=listener.serve_forever, args=(0.02,), daemon=True).start()
        self._stack.callback(self._close, listener)
        return listener.server_address[1]

    def _close(self, listener):
        listener.shutdown()
        self._answering.set()
        for connection in list(self._connections):
            with suppress(OSError):  # it has just been closed
                connection.shutdown(socket.SHUT_RDWR)


class _Http(BaseHTTPRequestHandler):
    def do_GET(self):
        given = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        login = b64decode(self.headers.get("Authorization", "").removeprefix("Basic ")).decode()
        if login:
            self.server.logins.append(login)
        if self.server.token and login.partition(":")[2] != self.server.token:
            status, headers, body = 401, {"WWW-Authenticate": 'Basic realm="git"'}, b""
        else:
            status, headers, body = self.server.answer(self.path) or self._backend(given)
        self.send_response(status)
        for name, value in {**headers, "Content-Length": len(body)}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self):
        if not self.path.startswith(f"/api/v1/repos/{self.server.repository.stem}/statuses/"):
            self.do_GET()
            return
        document = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        is_allowed = self.headers["Authorization"] == f"Bearer {self.server.token}"
        self.server.statuses += [(self.path.rpartition("/")[2], document)] if is_allowed else []
        self.send_response(201 if is_allowed else 401)
        self.end_headers()

    def _backend(self, given):
        path, _, query = self.path.partition("?")
        variables = VARIABLES | {
            "GIT_PROJECT_ROOT": str(self.server.folder),
            "GIT_HTTP_EXPORT_ALL": "1",
            "GIT_PROTOCOL": self.headers.get("Git-Protocol", ""),
            "REQUEST_METHOD": self.command,
            "PATH_INFO": path,
            "QUERY_STRING": query,
            "CONTENT_TYPE": self.headers.get("Content-Type", ""),
            "HTTP_CONTENT_ENCODING": self.headers.get("Content-Encoding", ""),
        }
        words = ["git", "http-backend"]
        done = subprocess.run(words, input=given, env=variables, capture_output=True, check=False)
        head, _, body = done.stdout.partition(b"\r\n\r\n")
        headers = dict(line.split(": ", 1) for line in head.decode().splitlines())
        return int(headers.pop("Status", "200")[:3]), headers, body

    def log_message(self, *_):
        pass


def sshd_command(folder):
    """Return the command of this machine's sshd, or else of Debian's unpacked package."""
    if os.geteuid() == 0:
        Path("/run/sshd").mkdir(exist_ok=True)
    if program := shutil.which("sshd") or shutil.which("/usr/sbin/sshd"):
        return [program]
    if os.geteuid() != 0 or not shutil.which("apt-get"):
        pytest.skip("needs the package openssh-server")
    with Path(f"{UNPACKED}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        _unpack_sshd()
    # sshd needs a user of its own, which it gets in a mount namespace.
    (folder / "passwd").write_text("root:*:0:0::/:/bin/sh\nsshd:*:65534:65534::/:/bin/false\n")
    libraries = ":".join(map(str, UNPACKED.glob("usr/lib/*-linux-*")))
    script = 'mount --bind "$0" /etc/passwd && exec env "$@"'
    words = ["unshare", "-m", "sh", "-c", script, folder / "passwd", f"LD_LIBRARY_PATH={libraries}"]
    parts = UNPACKED.glob("usr/lib/openssh/sshd-*")  # from OpenSSH 9.8 on
    options = [f"-o{part.name.replace('-', '')}Path={part}" for part in parts]
    return [*words, UNPACKED / "usr/sbin/sshd", *options]


def _unpack_sshd() -> None:
    if UNPACKED.exists():
        return
    with tempfile.TemporaryDirectory(dir=UNPACKED.parent) as folder:
        download = ["apt-get", "-qq", "download", "openssh-server", "libwrap0"]
        if subprocess.run(download, cwd=folder, check=False).returncode != 0:
            subprocess.run(["apt-get", "-qq", "update"], check=True)
            subprocess.run(download, cwd=folder, check=True)
        for package in Path(folder).glob("*.deb"):
            subprocess.run(["dpkg", "--extract", package, f"{folder}/files"], check=True)
        Path(folder, "files").rename(UNPACKED)


def _data(content):
    return b"data %d\n%s\n" % (len(os.fsencode(content)), os.fsencode(content))


def _change(path, content):
    """Return the command of git-fast-import(1) for one path."""
    quoted = '"' + "".join(f"\\{byte:03o}" for byte in os.fsencode(path)) + '"'
    if content is None:
        return f"D {quoted}\n".encode()
    if isinstance(content, tuple):
        return f"M {content[0]} {content[1]} {quoted}\n".encode()
    mode = "755" if os.fsencode(content).startswith(b"#!") else "644"
    mode = "120000" if isinstance(content, PurePath) else mode
    return f"M {mode} inline {quoted}\n".encode() + _data(content)
