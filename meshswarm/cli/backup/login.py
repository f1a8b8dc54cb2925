"""Read the address, passphrase and login of a repository. No secret is ever an argument."""

import codecs
import os
from pathlib import Path
from typing import Annotated

import typer

from meshswarm.cli.backup.secret import content_of, secret_of
from meshswarm.errors import Invalid
from meshswarm.features.backup.decide.addresses import VARIABLES, kind_of, login_in
from meshswarm.model.backup_messages import Repository
lazy from meshswarm.compose.diagnostics import Report
lazy from meshswarm.compose.source import dotenv
lazy from meshswarm.compose.source.interpolate import Budget, Variables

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
