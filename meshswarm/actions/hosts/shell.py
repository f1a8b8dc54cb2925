"""Run shell scripts as root, on this machine or over the user's own `ssh`.

The command line is always the same. The password for sudo, the script and its input travel on
standard input, so no list of processes and no log of sudo shows them.
"""

import base64
import shlex
import socket
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from attrs import frozen

from meshswarm.actions.events import Tell, ignore, info
from meshswarm.errors import Denied, Invalid, MeshswarmError, NotFound, Unavailable

_MARK = "meshswarm-script-follows"

_READER = (
    f'l=; until [ "$l" = {_MARK} ]; do read -r l || exit 1; done; '
    'echo "$l"; read -r l; l=$(echo "$l" | base64 -d) && eval "$l"'
)
"""Skips a password that sudo did not ask for, and runs the script on the next line.

It prints the mark first, which separates the script's output from that of the login shell.
"""

_PRELUDE = """set -eu; umask 022; cd /
export LC_ALL=C PATH="/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:$PATH"
"""

_OTHER_USER = "Please login as"
"""Begins the text of the command that cloud-init forces on root's key. Its early releases exit
with 0."""

_SSH_FAILED = 255
_LAST_LINES = 12
_PASSWORD_TRIES = 3
_SUDO_HINT = "the user must be allowed to run any command with sudo; otherwise log in as root"


@frozen
class Done:
    """The end of a program."""

    code: int
    out: str
    errors: str

    @property
    def last_words(self) -> list[str]:
        """Return the last lines of standard error. Standard output may hold secrets."""
        return _last_lines(self.errors)


def _last_lines(text: str) -> list[str]:
    return [line for line in text.splitlines() if line.strip()][-_LAST_LINES:]


def run_program(command: Sequence[str], feed: bytes = b"") -> Done:
    """Run a program of this machine with this input.

    :raises NotFound: if the program is not installed.
    """
    # Files, because ssh leaves processes in the background that would keep pipes open.
    with tempfile.TemporaryFile() as out, tempfile.TemporaryFile() as errors:
        try:
            done = subprocess.run(command, input=feed, stdout=out, stderr=errors, check=False)
        except FileNotFoundError as error:
            raise NotFound(f"{command[0]} is not installed on this machine") from error
        out.seek(0)
        errors.seek(0)
        texts = (file.read().decode("utf-8", "replace") for file in (out, errors))
        return Done(done.returncode, *texts)


class Passwords:
    """The passwords for sudo that the user has typed. Each one is tried on the next hosts too."""

    def __init__(self, ask: Callable[[str], str], tell: Tell = ignore) -> None:
        self._ask, self._tell = ask, tell
        self._last: str | None = None

    def candidates(self, host: str) -> Iterator[str]:
        """Yield the last password, and then ask for others."""
        if self._last is not None:
            yield self._last
        for _ in range(_PASSWORD_TRIES):
            self._last = self._ask(host)
            yield self._last
            self._tell(info(f"{host}: sudo has refused that password"))


class Shell:
    """A shell on this machine."""

    def __init__(self) -> None:
        self.name = "this host"
        self._sudo: tuple[str, ...] = ()
        self._password = ""

    def become_root(self, passwords: Passwords) -> None:
        """Let all further scripts run as root.

        :raises Denied: if the user is not root, and sudo refuses.
        """
        if self.run("id -u", "log in").split()[-1:] == ["0"]:
            return
        if self._try("command -v sudo").code != 0:
            raise Denied(
                "the user is not root, and sudo is missing", where=self.name, hint="log in as root"
            )
        self._sudo = ("sudo", "-k", "-n")
        if (done := self._try("true")).code == 0:
            return
        if "must have a tty" in done.errors:
            hint = "remove `requiretty` from its sudoers, or log in as root"
            raise Denied("sudo insists on a terminal", where=self.name, hint=hint)
        self._sudo = ("sudo", "-k", "-S", "-p", "")
        for password in passwords.candidates(self.name):
            self._password = password
            # Nothing follows the password, or sudo would count each line as a further attempt.
            if (done := self._start([*self._sudo, "true"], f"{password}\n".encode())).code == 0:
                return
        raise Denied("sudo refuses", where=self.name, details=done.last_words, hint=_SUDO_HINT)

    def run(self, script: str, purpose: str, feed: bytes = b"") -> str:
        """Run the script with this input, and return its output. It ends at its first failure.

        :raises MeshswarmError: if it fails; the message is "cannot PURPOSE".
        """
        done = self._try(script, feed)
        if _MARK not in done.out and (done.code != 0 or _OTHER_USER in done.out):
            # The script has not begun, so the output is the login's own and holds no secret.
            said = [*_last_lines(done.out), *done.last_words] or [f"exit code {done.code}"]
            hint = "name a user who gets a shell there and may use sudo, as in USER@HOST"
            raise MeshswarmError(f"cannot {purpose}", where=self.name, details=said, hint=hint)
        if done.code != 0:
            raise MeshswarmError(f"cannot {purpose}", where=self.name, details=done.last_words)
        return done.out.split(f"{_MARK}\n", 1)[-1]

    def line_for(self, program: str) -> str:
        """Return the line with which the user runs this program of the host as root."""
        return f"sudo {program}" if self._sudo else program

    def _try(self, script: str, feed: bytes = b"") -> Done:
        encoded = base64.b64encode((_PRELUDE + script).encode()).decode()
        head = f"{self._password}\n{_MARK}\n{encoded}\n"
        return self._start([*self._sudo, "sh", "-c", _READER], head.encode() + feed)

    def _start(self, command: Sequence[str], feed: bytes) -> Done:
        return run_program(command, feed)


class Ssh(Shell):
    """A shell on another host. All scripts share one connection; `over_ssh` makes it."""

    def __init__(self, destination: str, config: Path | None, control: Path, *more: str) -> None:
        super().__init__()
        self.name = destination
        self._login = ["ssh", *(["-F", str(config)] if config else [])]
        options = {
            "ControlMaster": "auto",
            "ControlPath": '"{}"'.format(str(control).replace("%", "%%")),
            "ControlPersist": "900",  # the connection ends by itself if this process is killed
            "ServerAliveInterval": "30",
            "RemoteCommand": "none",
        }
        self._ssh = [*self._login, "-T"]
        self._ssh += [f"-o{name}={value}" for name, value in options.items()]
        self._ssh += more
        self._forwarded: dict[str, str] = {}

    def forward(self, address: str) -> str:
        """Return an address on this machine that leads to `HOST:PORT`, as the host reaches it."""
        if address not in self._forwarded:
            with socket.create_server(("127.0.0.1", 0)) as free:
                local = f"127.0.0.1:{free.getsockname()[1]}"
            self._checked("-O", "forward", "-L", f"{local}:{address}", "--", self.name)
            self._forwarded[address] = local
        return self._forwarded[address]

    def line_for(self, program: str) -> str:
        """Return the line with which the user runs this program of the host as root."""
        terminal = ["-t"] if self._sudo else []
        return f"{shlex.join([*self._login, *terminal, self.name])} {super().line_for(program)}"

    def close(self) -> None:
        """End the connection, if there is one."""
        run_program([*self._ssh, "-O", "exit", "--", self.name])

    def _start(self, command: Sequence[str], feed: bytes) -> Done:
        return self._checked(
            "-oClearAllForwardings=yes", "--", self.name, shlex.join(command), feed=feed
        )

    def _checked(self, *arguments: str, feed: bytes = b"") -> Done:
        done = run_program([*self._ssh, *arguments], feed)
        if done.code == _SSH_FAILED:
            raise Unavailable(
                "ssh has no connection",
                where=self.name,
                details=done.last_words,
                hint=f"`{shlex.join([*self._login, self.name])}` must work first",
            )
        return done


@contextmanager
def over_ssh(destination: str, config: Path | None, *options: str) -> Iterator[Ssh]:
    """Yield a shell on the host that `ssh DESTINATION` reaches, with this file as ssh's config.

    :raises Invalid: if ssh could take the destination for an option, or give it to a shell.
    """
    parts = destination.removeprefix("ssh://").split("@")
    is_plain = all(char.isalnum() or char in "@.-_:[]%/+" for char in destination)
    has_port = destination.count(":") == 1 and "//" not in destination  # ssh takes it for a name
    if has_port or not is_plain or any(not part or part.startswith("-") for part in parts):
        raise Invalid(
            f"{destination!r} is not a valid host",
            hint="write HOST, USER@HOST or ssh://USER@HOST:PORT",
        )
    with tempfile.TemporaryDirectory(prefix="ms-") as folder:  # a socket's path must be short
        shell = Ssh(destination, config, Path(folder, "s"), *options)
        try:
            yield shell
        finally:
            shell.close()
