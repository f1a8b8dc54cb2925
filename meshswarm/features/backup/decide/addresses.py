"""Read the address of a repository, in restic's own notation."""

import re
from collections.abc import Mapping

from meshswarm.errors import Invalid

VARIABLES: Mapping[str, tuple[str, ...]] = {
    "s3": ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_DEFAULT_REGION"),
    "b2": ("B2_ACCOUNT_ID", "B2_ACCOUNT_KEY"),
    "azure": ("AZURE_ACCOUNT_NAME", "AZURE_ACCOUNT_KEY", "AZURE_ACCOUNT_SAS"),
    "rest": (),
    "sftp": (),
    "local": (),
}
"""The kinds of storage, each with the variables of its login."""

_NEEDED = {
    "s3": ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"),
    "b2": ("B2_ACCOUNT_ID", "B2_ACCOUNT_KEY"),
    "azure": ("AZURE_ACCOUNT_NAME", "AZURE_ACCOUNT_KEY or AZURE_ACCOUNT_SAS"),
}

MAX_ADDRESS = 1_000

_HOST = r"(?:(?P<user>\w[\w.-]*)@)?(?P<host>\w[\w.-]*|\[[0-9a-fA-F:]+\])"
_SFTP = (re.compile(rf"sftp://{_HOST}(?::(?P<port>\d+))?/.+"), re.compile(rf"sftp:{_HOST}:.+"))

_FORMS = "write s3:https://HOST/BUCKET, sftp:USER@HOST:/PATH, or an absolute path of all nodes"


def kind_of(url: str) -> str:
    """Return the kind of storage. Raises `Invalid` for an address that is not supported."""
    kind, _, rest = ("local", "", url) if url.startswith("/") else url.partition(":")
    is_valid = kind in VARIABLES and rest and url.isprintable() and len(url) <= MAX_ADDRESS
    if not is_valid or (kind == "local" and not rest.startswith("/")):
        raise Invalid(f"{shown(url)!r:.200} is not the address of a repository", hint=_FORMS)
    return kind


def login_in(url: str, variables: Mapping[str, str]) -> dict[str, str]:
    """Return those of the variables that this repository's storage reads.

    :raises Invalid: if one is missing, since restic would ask the cloud for the host's own login.
    """
    needed = _NEEDED.get(kind_of(url), ())
    if missing := [name for name in needed if not any(map(variables.get, name.split(" or ")))]:
        raise Invalid(
            f"the login for {shown(url)} lacks {' and '.join(missing)}",
            hint="set the login in the environment, or in the file that --env-file names",
        )
    return {name: variables[name] for name in VARIABLES[kind_of(url)] if variables.get(name)}


def shown(text: str) -> str:
    """Return the text without the passwords in its URLs."""
    return re.sub(r"(://[^/:@\s]*):[^/\s]*@", r"\1:***@", text)


def ssh_target(url: str) -> list[str]:
    """Return the arguments with which `ssh` reaches the host of an SFTP repository."""
    found = next(filter(None, (form.fullmatch(url) for form in _SFTP)), None)
    if found is None:
        raise Invalid(f"{shown(url)!r:.200} is not the address of a repository", hint=_FORMS)
    options = {"-l": found["user"], "-p": found.groupdict().get("port")}
    return [
        *(f"{flag}{value}" for flag, value in options.items() if value),
        found["host"].strip("[]"),
    ]
