"""Get the passphrase or key file of a backup, never from an argument: other users see those."""

import os
from getpass import getpass
from pathlib import Path
from typing import Annotated

import typer

from meshswarm.errors import Denied, Invalid, NotFound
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
