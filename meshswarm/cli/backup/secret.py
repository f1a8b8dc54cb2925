"""Get the passphrase, key file or login of a backup, never from an argument: others see those."""

import codecs
import os
from getpass import getpass
from pathlib import Path
from typing import Annotated

import typer

from meshswarm.errors import Denied, Invalid, NotFound
from meshswarm.features.backup.decide.addresses import VARIABLES, kind_of, login_in
from meshswarm.model.backup_messages import Repository
lazy from meshswarm.compose.diagnostics import Report
lazy from meshswarm.compose.source import dotenv
lazy from meshswarm.compose.source.interpolate import Budget, Variables
lazy from meshswarm.features.backup.keys import (
    KEY_FILE_BYTES_MAX,
    PASSPHRASE_BYTES_MAX,
    BackupSecret,
)

VARIABLE = "MESHSWARM_BACKUP_PASSPHRASE"

PassphraseFile = Annotated[
    Path | None,
    typer.Option(
        "--passphrase-file",
        metavar="FILE",
        help="Read the passphrase of the backup from the first line of this file.",
        show_default=f"the variable {VARIABLE}, or a question on the terminal",
    ),
]
KeyFile = Annotated[
    Path | None,
    typer.Option(
        "--key-file",
        metavar="FILE",
        help="Use the content of this file, at least 32 random bytes, instead of a passphrase.",
    ),
]


def secret_of(passphrase_file: Path | None, key_file: Path | None, *, is_new: bool) -> BackupSecret:
    """Return the passphrase or key that opens the backup. With `is_new`, a passphrase is asked for
    twice.

    :raises Invalid: if there is no passphrase and no terminal to ask for one, or if the file does
        not fit.
    :raises NotFound: if there is no such file.
    """
    if passphrase_file is not None and key_file is not None:
        raise typer.BadParameter("choose one of them", param_hint="--passphrase-file, --key-file")
    if key_file is not None:
        return BackupSecret.key_file(content_of(key_file, KEY_FILE_BYTES_MAX + 1))
    if passphrase_file is not None:
        line, *_ = content_of(passphrase_file, PASSPHRASE_BYTES_MAX + 2).splitlines() or [b""]
        return BackupSecret.passphrase(line)
    if VARIABLE in os.environ:
        return BackupSecret.passphrase(os.fsencode(os.environ[VARIABLE]))
    if not _has_terminal():
        raise Invalid(
            "a backup needs a passphrase, and there is no terminal to ask for one",
            hint=f"--passphrase-file FILE, or the variable {VARIABLE}",
        )
    return BackupSecret.passphrase(_asked(is_new=is_new))


def content_of(path: Path, most: int) -> bytes:
    """Return the first `most` bytes of a file."""
    try:
        with path.open("rb") as file:
            return file.read(most)
    except FileNotFoundError as error:
        raise NotFound("there is no such file", where=str(path)) from error
    except OSError as error:
        raise Denied(f"the file cannot be read: {error.strerror}", where=str(path)) from error


def _has_terminal() -> bool:
    """Return whether `getpass` can ask on a terminal. It would read standard input otherwise."""
    try:
        os.close(os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY | os.O_CLOEXEC))
    except OSError:
        return False
    return True


def _asked(*, is_new: bool) -> bytes:

    first = getpass("Passphrase of the backup: ")
    if is_new and getpass("The same passphrase again: ") != first:
        raise Invalid("the two passphrases differ", hint="begin again")
    return os.fsencode(first)


# --- the address, passphrase and login of a repository --------------------------------------------

MAX_FILE_BYTES = 64 << 10


def _file(name: str, sentence: str) -> object:
    return typer.Option(name, metavar="FILE", help=sentence)


EnvFile = Annotated[
    Path | None,
    _file(
        "--env-file",
        "Read the storage's login, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, from this "
        "file instead of the environment.",
    ),
]
SshKey = Annotated[
    Path | None,
    _file("--ssh-key", "Log in to SFTP with this private key, instead of each node's own keys."),
]
CaCertificate = Annotated[
    Path | None, _file("--cacert", "Trust this authority for the storage's HTTPS certificate.")
]


def repository_of(
    url: str,
    passphrase_file: Path | None,
    env_file: Path | None,
    ssh_key: Path | None,
    cacert: Path | None,
    *,
    is_new: bool,
) -> Repository:
    """Return the access to the repository, with the user's passphrase as its password."""
    if kind_of(url) != "sftp" and ssh_key is not None:
        raise typer.BadParameter("is only for a repository on SFTP", param_hint="--ssh-key")
    variables = _variables(url, env_file) if env_file else login_in(url, os.environ)
    key = _whole(ssh_key).replace(b"\r\n", b"\n").strip() + b"\n" if ssh_key else b""
    if ssh_key and b"PRIVATE KEY" not in key:
        raise Invalid("this is not a private key for SSH", where=str(ssh_key))
    passphrase = secret_of(passphrase_file, None, is_new=is_new).content
    return Repository(
        url=url,
        password=passphrase.removeprefix(codecs.BOM_UTF8),
        variables=variables,
        ssh_key=key,
        ca_certificate=_whole(cacert) if cacert else b"",
    )


def _variables(url: str, file: Path) -> dict[str, str]:
    report, outer = Report(str(file)), Variables({}, Budget())
    found = dotenv.parse(_whole(file), report, file=str(file), outer=outer, before={})
    report.raise_faults()
    if not (login := login_in(url, found)):
        known = ", ".join(VARIABLES[kind_of(url)]) or "no variables"
        raise Invalid(f"the file has no login; this storage reads {known}", where=str(file))
    return login


def _whole(file: Path) -> bytes:
    if len(content := content_of(file, MAX_FILE_BYTES + 1)) > MAX_FILE_BYTES:
        raise Invalid(f"the file has more than {MAX_FILE_BYTES >> 10} KiB", where=str(file))
    return content
