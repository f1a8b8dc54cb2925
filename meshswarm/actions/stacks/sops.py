"""Open the encrypted files of a project with the program `sops`. Plain values stay in memory."""

import os
import shlex
import shutil
import subprocess
import time

from meshswarm.compose.convert.project_files import Look
from meshswarm.compose.load import Loaded, load_project
from meshswarm.compose.project import Project
from meshswarm.compose.source.assembly import Read
from meshswarm.errors import Invalid, Unavailable
from meshswarm.formats import sops_files
lazy from meshswarm.formats.sops_files import recipient_of, seed_of

MAX_FILES = 200
"""The largest number of SOPS files that are opened for one stack."""

MAX_FILE_BYTES = 2 << 20
"""The largest size of a SOPS file that is opened."""

MAX_CLUSTER_S = 30.0
"""The longest time that `sops` may take for all files of one stack, with the cluster's key."""

MAX_USER_S = 300.0
"""The longest time that `sops` may take for one stack with a user's keys, which may need a PIN."""

_NO_KEY = 128
"""The exit code of `sops` if none of its keys opens the file."""

_INSTALL = (
    "put `sops` from https://github.com/getsops/sops/releases into /usr/local/bin; "
    "Debian 12 has no package for it"
)


def load_opened(project: Project, read: Read, look: Look | None, identity: str | None) -> Loaded:
    """Return the project's stack like `load_project`, with its encrypted secrets opened.

    Without `identity`, `sops` finds the user's own keys. With that age key, the files are input
    from outside: `sops` uses no other key, setting, program or server.

    :raises Unavailable: if `sops` is needed, and is missing or does not finish.
    :raises Invalid: if the project has errors, a file is damaged, or no key fits.
    """
    return load_project(project, read, look, _Sops(identity).decrypt)


class _Sops:
    """Opens the files of one stack, each of them once."""

    def __init__(self, identity: str | None) -> None:
        self._identity = identity
        self._opened: dict[tuple[bytes, str], bytes] = {}
        self._limit_s = MAX_USER_S if identity is None else MAX_CLUSTER_S
        self._spent_s = 0.0

    def decrypt(self, file: str, data: bytes) -> bytes:
        if len(data) > MAX_FILE_BYTES:
            message = f"the SOPS file {file} has more than {MAX_FILE_BYTES >> 20} MiB"
            raise Invalid(message, hint="split it into several secrets")
        format = sops_files.format_of(data, file)
        if format is None:
            raise _damaged(file)
        if (data, format) not in self._opened:
            if len(self._opened) >= MAX_FILES:
                message = f"with {file}, the stack has more than {MAX_FILES} SOPS files"
                raise Invalid(message, hint="put several values into an encrypted `.env`")
            self._opened[data, format] = self._plain(file, data, format)
        return self._opened[data, format]

    def _plain(self, file: str, data: bytes, format: str) -> bytes:
        options = ["--decrypt", f"--input-type={format}", f"--output-type={format}"]
        if self._identity is None:
            done = self._run(file, options, data, None)
        else:
            data = _for_cluster(file, data, format, self._identity)
            variables = {"SOPS_AGE_KEY": self._identity}
            done = self._run(file, options, data, variables)
        if done.returncode == _NO_KEY and self._identity is None:
            raise Invalid(
                f"none of your keys opens the SOPS file {file}",
                hint="name your age key in SOPS_AGE_KEY_FILE; this shows which keys were tried: "
                + shlex.join(["sops", *options, file]),
            )
        if done.returncode != 0:
            raise _damaged(file)
        if sops_files.format_of(done.stdout) is not None:
            raise Invalid(f"{file} was encrypted twice", hint="encrypt the plain file once")
        return done.stdout

    def _run(
        self, file: str, options: list[str], data: bytes, variables: dict[str, str] | None
    ) -> subprocess.CompletedProcess[bytes]:
        needs = f"{file} is encrypted, and the program `sops`"
        program = shutil.which("sops")
        if program is None:
            where = "this machine" if self._identity is None else "the leader's host"
            raise Unavailable(f"{needs} is not installed on {where}", hint=_INSTALL)
        start_s = time.monotonic()
        try:
            done = subprocess.run(
                # Before 3.9, `sops` fails if no rule of `.sops.yaml` matches the input's name.
                [program, f"--config={os.devnull}", *options, "/dev/stdin"],
                input=data,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,  # its errors can quote plain values and their hash
                env=variables,
                timeout=self._limit_s - self._spent_s,
                check=False,
            )
        except subprocess.TimeoutExpired:
            message = f"`sops` has not opened the stack's files within {self._limit_s:g} s"
            raise Unavailable(message) from None  # the cause holds the output
        except OSError as error:
            raise Unavailable(f"{needs} does not start: {error.strerror}", hint=_INSTALL) from error
        self._spent_s += time.monotonic() - start_s
        if done.returncode < 0:
            raise Unavailable(f"{needs} was ended by signal {-done.returncode}")
        return done


def _for_cluster(file: str, data: bytes, format: str, identity: str) -> bytes:
    recipient = recipient_of(seed_of(identity))
    try:
        return sops_files.only_for(recipient, data, format)
    except sops_files.Damaged as error:
        raise _damaged(file) from error
    except sops_files.NotForRecipient as error:
        if b"key_groups" in data:  # `sops` writes a single group without this name
            raise Invalid(
                f"the SOPS file {file} has several key groups, and the cluster has only one key",
                hint=f"encrypt it again with a single group that includes {recipient}",
            ) from error
        types = f"--input-type {format} --output-type {format}"
        raise Invalid(
            f"the SOPS file {file} is not encrypted for the cluster's key {recipient}",
            hint="add the key to `.sops.yaml`, and to the file: "
            f"sops rotate -i --add-age {recipient} {types} {shlex.quote(file)}",
        ) from error


def _damaged(file: str) -> Invalid:
    return Invalid(
        f"the SOPS file {file} is damaged, or was changed without `sops`",
        hint="restore it, and make changes with `sops edit`; a secret's file with "
        "`x-meshswarm: {decrypt: false}` is sent as it is",
    )
