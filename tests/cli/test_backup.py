"""`cluster backup` behaves as Unix tools do: it harms no file, and asks for no secret in vain."""

import hashlib
import io
import os
import pty
import sys
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, cast

import pytest

from meshswarm.cli.main import main
from meshswarm.client import Client
from meshswarm.cluster.consensus.state_hash import DIGEST_BYTES
from meshswarm.errors import Unavailable
from meshswarm.features.backup.file import Contents, Ending
from meshswarm.formats import codec
from meshswarm.ids import ClusterId
from meshswarm.mesh.requests import Chunk
from meshswarm.store.view_encoding import view_slices
from tests.support.fake_cluster import cluster_of

Capture = pytest.CaptureFixture[str]
VIEW = cluster_of("n1", "n2")
CONTENTS = Contents(
    cluster_id=ClusterId("c"),
    index=VIEW.index,
    term=VIEW.term,
    at_ms=1_700_000_000_000,
    manager="n1",
    version="0.2.0",
)


class Source:
    """A manager that sends `VIEW`, or the first chunks of it."""

    def __init__(self, *, chunks: int = 100) -> None:
        self.asked = 0
        self._chunks = chunks

    async def chunks(self, *_: object, **__: object) -> AsyncGenerator[Chunk]:
        self.asked += 1
        slices = list(view_slices(VIEW))
        digest = hashlib.blake2b(b"".join(slices), digest_size=DIGEST_BYTES).digest()
        ending = Ending(slices=len(slices), fingerprint=digest)
        bodies = [Chunk(codec.unstructure(CONTENTS)), *(Chunk(None, (part,)) for part in slices)]
        for chunk in [*bodies, Chunk(codec.unstructure(ending))][: self._chunks]:
            yield chunk
        if self._chunks < 100:
            raise Unavailable("n1 stopped")

    @asynccontextmanager
    async def connect(self, _: Path | None) -> AsyncIterator[Client]:
        yield cast(Client, self)


@pytest.fixture(autouse=True)
def _in_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("backup.key").write_bytes(b"k" * 32)


def run(*arguments: str, source: Source | None = None, key: str = "--key-file=backup.key") -> int:
    connect = (source or Source()).connect
    return main(["cluster", "backup", *arguments, *([key] if key else [])], connect)


def test_a_present_file_is_replaced_only_with_force(capsys: Capture) -> None:
    Path("b").write_text("precious")
    source = Source()
    assert run("b", source=source) == 6
    assert "the file exists already" in capsys.readouterr().err
    assert (0, "precious") == (source.asked, Path("b").read_text())
    assert run("b", "--force", source=source) == 0
    assert run("--verify", "b", source=source) == 0
    assert f"index         {VIEW.index}" in capsys.readouterr().out
    assert source.asked == 1


def test_a_damaged_backup_is_wrong_input(capsys: Capture) -> None:
    assert run("b") == 0
    Path("b").write_bytes(Path("b").read_bytes()[:-9])
    assert run("--verify", "b") == 3
    assert "the backup is damaged: it is cut short" in capsys.readouterr().err


def test_a_backup_that_breaks_off_leaves_the_old_file_and_nothing_else(capsys: Capture) -> None:
    Path("b").write_text("precious")
    assert run("b", "--force", source=Source(chunks=3)) == 7
    assert "n1 stopped" in capsys.readouterr().err
    assert Path("b").read_text() == "precious"
    assert sorted(path.name for path in Path().iterdir()) == ["b", "backup.key"]


def test_a_backup_goes_to_standard_output_but_not_to_a_terminal(
    capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    out = io.TextIOWrapper(io.BytesIO(), write_through=True)
    monkeypatch.setattr(sys, "stdout", out)
    assert run() == 0
    Path("b").write_bytes(cast(io.BytesIO, out.buffer).getvalue())
    assert run("--verify", "b") == 0
    cast(Any, out).isatty = lambda: True
    assert run("-") == 2
    assert "not for terminals" in capsys.readouterr().err


def test_without_a_terminal_the_passphrase_must_come_from_elsewhere(
    capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshswarm.cli.backup.secret._has_terminal", lambda: False)
    source = Source()
    assert run("b", key="", source=source) == 3
    assert "--passphrase-file FILE" in capsys.readouterr().err
    assert source.asked == 0
    Path("words").write_text("correct horse\n")
    assert run("b", key="--passphrase-file=words") == 0
    monkeypatch.setenv("MESHSWARM_BACKUP_PASSPHRASE", "correct horse")
    assert run("--verify", "b", key="") == 0
    monkeypatch.setenv("MESHSWARM_BACKUP_PASSPHRASE", "wrong")
    assert run("--verify", "b", key="") == 4
    assert run("--verify", "b") == 4
    said = capsys.readouterr().err
    assert "another passphrase" in said
    assert "opened with a passphrase" in said


def test_a_new_passphrase_is_asked_for_twice_and_not_shown(tmp_path: Path) -> None:
    """In a process of its own, since it takes a terminal of its own."""
    child, terminal = pty.fork()
    if child == 0:
        status = 99
        try:
            os.chdir(tmp_path)
            with Path("told").open("w") as reported:
                sys.stdout = sys.stderr = reported
                status = run("b", key="")
        finally:
            os._exit(status)
    said = b""
    for question in (b"Passphrase of the backup: ", b"again: "):
        while question not in said:
            said += os.read(terminal, 1024)
        os.write(terminal, b"correct horse\n")
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    os.close(terminal)
    assert b"horse" not in said
    Path("words").write_text("correct horse")
    assert run("--verify", "b", key="--passphrase-file=words") == 0


@pytest.mark.parametrize(
    ("options", "code", "said"),
    [
        (["--verify", "none"], 5, "there is no such file"),
        (["--verify", "backup.key"], 3, "not a backup"),
        (["b", "--passphrase-file=backup.key"], 2, "choose one"),
        (["."], 6, "this is a folder"),
        (["none/b"], 1, "cannot write"),
    ],
)
def test_what_cannot_be_done_says_why(
    options: list[str], code: int, said: str, capsys: Capture
) -> None:
    assert run(*options) == code
    assert said in capsys.readouterr().err
