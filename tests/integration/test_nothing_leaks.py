"""The bytes of secrets, join tokens and logins appear only where the user was shown them."""

import os
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx2
import pytest

from meshswarm.cluster.members.join_token import token_in
from meshswarm.formats.pasted_line import JOIN_TOKEN, decode
from tests.support.dev import eventually
from tests.support.http_api import free_address
from tests.support.joined_nodes import JoinedNodes, joined_nodes
from tests.support.live_files import contents_of
from tests.support.patience import PATIENCE_S
from tools.bench.lab import command

pytestmark = pytest.mark.slow

SECRET = "correct-horse-battery-staple"
COMPOSE = """
services:
  web:
    x-meshswarm: {runtime: process}
    command: ["sleep", "1000"]
    secrets: [word]
    deploy: {replicas: 2}
secrets:
  word: {external: true}
"""


class ProcessList:
    """Collects the command lines and environments of all processes, as `ps` shows them."""

    def __init__(self) -> None:
        self.seen: set[bytes] = set()
        self._is_over = threading.Event()

    def run(self) -> None:
        while not self._is_over.wait(0.02):
            self.look()

    def look(self) -> None:
        for process in Path("/proc").glob("[0-9]*"):
            for name in ("cmdline", "environ"):
                try:
                    self.seen.add((process / name).read_bytes())
                except OSError:  # it has ended, or belongs to somebody else
                    continue

    def stop(self) -> None:
        self._is_over.set()


@contextmanager
def watched_processes() -> Iterator[ProcessList]:
    processes = ProcessList()
    thread = threading.Thread(target=processes.run)
    thread.start()
    try:
        yield processes
    finally:
        processes.stop()
        thread.join()


def reported(nodes: JoinedNodes, text: str, *arguments: str, exit_code: int = 0) -> str:
    """Run a command with `text` as its standard input, and return all that it prints."""
    done = subprocess.run(
        command(*arguments),
        env={**os.environ, "MESHSWARM_CONTEXT": str(nodes.dev.context)},
        input=text,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == exit_code, done.stderr
    return done.stdout + done.stderr


def forms_of(line: str) -> set[bytes]:
    """Return the forms in which a join token, or the secret in it, could be found."""
    secret = token_in(decode(JOIN_TOKEN, line)).secret
    return {line.encode(), secret, secret.hex().encode(), repr(secret)[2:-1].encode()}


def logins_of(nodes: JoinedNodes, address: str, folder: Path) -> set[bytes]:
    """Make and use each kind of credential for HTTP, and return the secrets."""
    nodes.dev.run("client", "add", "anna", "--role=view")
    token = nodes.dev.run("client", "token", "anna").strip()
    link = nodes.dev.run("dashboard", "--print", "--url", f"http://{address}").strip()
    nodes.dev.run("client", "certificate", "anna", str(folder))
    key = (folder / "key.pem").read_text().splitlines()[2]
    (folder / "key.pem").unlink()
    with httpx2.Client(base_url=f"http://{address}", trust_env=False, timeout=PATIENCE_S) as http:
        assert 200 == http.get("/ui/", headers={"authorization": f"Bearer {token}"}).status_code
        assert 200 == http.get(link, follow_redirects=True).status_code
        (cookie,) = http.cookies.values()
    return {secret.encode() for secret in (token, link.rpartition("/")[2], cookie, key)}


def test_no_file_log_message_or_process_shows_a_secret_or_a_join_token(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    address = free_address()  # only n1 is a manager
    with (
        joined_nodes(
            tmp_path / "nodes", MESHSWARM_LOG_LEVEL="debug", MESHSWARM_HTTP_LISTEN=address
        ) as nodes,
        watched_processes() as processes,
    ):
        nodes.are_forked = False
        nodes.init("n1")
        nodes.leader()
        line = nodes.dev.run("cluster", "token", "create", "--uses", "1").split()[-1]
        printed = [reported(nodes, line, "node", "join", "-", *nodes.place("n2"))]
        nodes.start("n2")
        again = ["node", "join", "-", *nodes.place("n3")]
        printed.append(reported(nodes, line, *again, exit_code=4))
        printed.append(reported(nodes, SECRET, "secret", "create", "word", "-"))
        printed.append(reported(nodes, SECRET, "secret", "create", "word", "-", exit_code=6))
        nodes.dev.deploy(COMPOSE)
        eventually(lambda: len(nodes.dev.tasks("t_web")) == 2)
        logins = logins_of(nodes, address, tmp_path / "certificate")
        listings = (
            ("secret", "ls"),
            ("cluster", "token", "ls"),
            ("cluster", "log"),
            ("client", "credentials"),
        )
        printed += [nodes.dev.run(*listing, "-o", "json") for listing in listings]
        words = {SECRET.encode(), *logins}.union(*map(forms_of, (line, *nodes.tokens.values())))
        files = contents_of(tmp_path)
        assert {"log-1", "n1.log", "n2.log", "roster"} <= {path.name for path in files}
        places = {str(path.relative_to(tmp_path)): content for path, content in files.items()}
        places |= {f"output {number}": text.encode() for number, text in enumerate(printed)}
        places |= {f"process {text[:200]!r}": text for text in processes.seen}
        assert [] == [name for name, text in places.items() if any(word in text for word in words)]
