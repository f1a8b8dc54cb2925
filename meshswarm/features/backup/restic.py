"""Run the program `restic`, from version 0.14 on, and put its failures into words.

Credentials reach restic through its environment and through files in memory, never through its
arguments or a disk.
"""

import asyncio
import codecs
import json
import os
import re
import shutil
import signal
import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path
from subprocess import DEVNULL, PIPE
from typing import Any

from meshswarm.errors import Conflict, Corrupt, Denied, MeshswarmError, NotFound
from meshswarm.features.backup.decide.addresses import kind_of, login_in, shown, ssh_target
from meshswarm.formats import oom_killer
from meshswarm.formats.linux_calls import in_memory
from meshswarm.formats.wording import plain_line
from meshswarm.model import oom_scores
from meshswarm.model.backup_messages import Repository

FOLDER = "restic"
"""The name of restic's place in a node's data directory."""

OLDEST = (0, 14)

RETRY_S = 45.0
"""How long restic may repeat one failing request. Newer versions would go on for 15 minutes."""

STALL_S, STALL_BYTES = 600.0, 64 << 10
"""restic hangs if it reads and writes less than this in that time. Old versions wait forever."""

STOP_S = 5.0
"""How long an interrupted restic may take to remove its lock."""

CACHE_DAYS = 30
"""How long restic's cache keeps a snapshot, and the files of a repository that is not used."""

MAX_OUTPUT_BYTES = 64 << 20
MAX_OBJECT_BYTES = 4 << 20
PIECE_BYTES = 256 << 10
QUOTED = 300

INCOMPLETE = 3
"""The exit code of `backup` for a snapshot that lacks files which restic could not read."""

HOW_TO_INSTALL = (
    "unpack the release binary from https://github.com/restic/restic/releases to "
    "/usr/local/bin/restic, and make it executable"
)

_PASSED_ON = re.compile(r"PATH|HOME|SSL_CERT_(FILE|DIR)|(?i:(https?|no)_proxy)")
_RETRY = re.compile(r"(.*) returned error, retrying after [^:]*: (.*)")
_NEXT_OBJECT = re.compile(r"\s*[\[,]\s*(?=\{)")
_CONFIG = "Stat(<config/"
_VANISHED = re.compile(r"no such file or directory$", re.IGNORECASE)
_UNEXPLAINED = re.compile(r"error at (.*): it cannot be read")
_REFUSED = re.compile(r"access key id|request signature|access denied", re.IGNORECASE)
_ABSENT = re.compile(
    r"does not exist|no such file|NoSuchBucket|b2_download_file_by_name: 404", re.IGNORECASE
)
_DAMAGE = re.compile(
    r"ciphertext verification|invalid data returned|wrong data returned|not found in (index|repo)"
    r"|StreamPack|Unknown blob|Unexpected content|Load\(<data/.*(EOF|not exist|no such file)"
    r"|file is too short"
)

_SSH = "ssh -oBatchMode=yes -oConnectTimeout=15 -oServerAliveInterval=15 -oLogLevel=ERROR"


class Restic:
    """Runs restic on one repository. `folder` takes its cache and its temporary files."""

    def __init__(self, repository: Repository, folder: Path) -> None:
        self.repository, self.folder = repository, folder.absolute()
        self.known_hosts = repository.known_hosts
        """The keys of an SFTP server. If none are known, the first connection records them."""
        self.last_words = ""
        """The complaint of the last command, even if that command was interrupted."""

    async def output(self, *arguments: str, cwd: Path | None = None, given: bytes = b"") -> bytes:
        """Run a command with this standard input, and return its output."""
        async with self.running(*arguments, cwd=cwd, has_input=bool(given)) as process:
            if process.stdin is not None:
                process.stdin.write(given)
                process.stdin.close()
            return await output_of(process)

    async def read(self, *arguments: str) -> Any:
        """Run a command that changes nothing, and return the JSON that it prints."""
        return parsed(await self.output("--no-lock", "--json", *arguments))

    async def read_each(self, take: Callable[[Any], None], *arguments: str) -> None:
        """Like `read`, for a list of any length: pass each object to `take` as it arrives."""
        decoder, rest = codecs.getincrementaldecoder("utf-8")("replace"), ""
        async with self.running("--no-lock", "--json", *arguments) as process:
            async for piece in pieces_of(process):
                objects, rest = _leading_objects(rest + decoder.decode(piece))
                for found in objects:
                    take(found)
                if len(rest) > MAX_OBJECT_BYTES:
                    raise Conflict(f"an entry of restic's list is too long: {rest[:100]!r}")
        if rest.strip() not in ("]", "[]", "null"):
            raise Conflict(f"restic's answer is not valid JSON: {rest[:100]!r}")

    async def version(self) -> tuple[int, int]:
        """Return restic's version. Raises `Conflict` if it is missing or too old."""
        found = re.match(rb"restic (\d+)\.(\d+)", await self.output("version"))
        if found is None or (version := (int(found[1]), int(found[2]))) < OLDEST:
            raise Conflict("restic is older than 0.14", hint=HOW_TO_INSTALL)
        return version

    @asynccontextmanager
    async def running(
        self, *arguments: str, cwd: Path | None = None, has_input: bool = False
    ) -> AsyncIterator[asyncio.subprocess.Process]:
        """Yield restic, and wait for its success after the block, which must read its output.

        restic ends with a block that fails, and with this process.
        """
        if "backup" in arguments or "snapshots" in arguments:  # these cache all snapshots
            await asyncio.to_thread(_expire_cache, self.folder / "cache")
        with ExitStack() as files:
            errors, failure = _Errors(cwd or Path("/")), None
            ssh_log = files.enter_context(in_memory(b""))  # restic can lose ssh's last words
            words = (*self._options(files, ssh_log), *arguments)
            process = await self._start(words, cwd, PIPE if has_input else DEVNULL)
            try:
                async with asyncio.TaskGroup() as group:
                    reading = group.create_task(errors.follow(process), name="restic's errors")
                    watching = group.create_task(errors.watch(process), name="restic's progress")
                    try:
                        yield process
                        await process.wait()
                    except (MeshswarmError, OSError) as error:  # the group would wrap the error
                        failure = error
                        reading.cancel()
                    watching.cancel()
            finally:
                errors.of_ssh = ssh_log.read_text(errors="replace").strip().rpartition("\n")[2]
                self.last_words = errors.quote
                await _stop(process)
        if failure is not None:
            raise failure
        may_lack_files = arguments[0] == "backup" and not errors.has_unread
        if process.returncode not in (0, INCOMPLETE if may_lack_files else 0):
            raise errors.failure(shown(self.repository.url), process.returncode)

    async def _start(
        self, arguments: tuple[str, ...], cwd: Path | None, stdin: int
    ) -> asyncio.subprocess.Process:
        if (program := shutil.which("restic")) is None:
            hint = f"install the package restic there, or {HOW_TO_INSTALL}"
            raise Conflict("the program restic is missing", hint=hint)
        try:
            self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            process = await asyncio.create_subprocess_exec(
                *("setpriv", "--pdeathsig", "INT", "nice", program),
                *arguments,
                stdin=stdin,
                stdout=PIPE,
                stderr=PIPE,
                cwd=cwd or "/",
                env=self._environment(),
                limit=PIECE_BYTES,
                start_new_session=True,
            )
        except OSError as error:
            raise Conflict(f"cannot start restic: {error}") from error
        oom_killer.expose(process.pid, oom_scores.EXPENDABLE)
        return process

    def _environment(self) -> dict[str, str]:
        repository, folder = self.repository, self.folder
        return {
            **{name: text for name, text in os.environ.items() if _PASSED_ON.fullmatch(name)},
            **login_in(repository.url, repository.variables),
            "RESTIC_REPOSITORY": repository.url,
            "RESTIC_PASSWORD": os.fsdecode(repository.password),
            "RESTIC_KEY_HINT": repository.key_hint,
            "RESTIC_CACHE_DIR": str(folder / "cache"),
            "RESTIC_PROGRESS_FPS": "0.001",
            "TMPDIR": str(folder),
        }

    def _options(self, files: ExitStack, ssh_log: Path) -> Iterator[str]:
        repository = self.repository
        if repository.ca_certificate:
            yield f"--cacert={files.enter_context(in_memory(repository.ca_certificate))}"
        if kind_of(repository.url) != "sftp":
            return
        words = [_SSH, f"-E{ssh_log}"]
        if repository.ssh_key:
            key = files.enter_context(in_memory(repository.ssh_key))
            hosts = files.enter_context(in_memory(self.known_hosts))
            files.callback(lambda: setattr(self, "known_hosts", hosts.read_bytes()))
            words += [f"-F/dev/null -i{key} -oIdentitiesOnly=yes -oUserKnownHostsFile={hosts}"]
            words += [f"-oStrictHostKeyChecking={'yes' if self.known_hosts else 'accept-new'}"]
        yield f"--option=sftp.command={' '.join([*words, *ssh_target(repository.url)])} -s sftp"


class _Errors:
    """The last lines of restic's standard error."""

    def __init__(self, cwd: Path) -> None:
        self._cwd, self._began_ns = cwd, time.time_ns()
        self._has_stalled = False
        self.of_ssh = ""
        self._lines: deque[str] = deque(maxlen=100)
        self._retried: dict[str, float] = {}
        self._cause = ""
        self.has_unread = False
        """Whether restic could not read a file that still exists."""

    async def follow(self, process: asyncio.subprocess.Process) -> None:
        """Read to the end. Interrupt restic if one of its requests keeps failing."""
        assert process.stderr is not None
        rest = b""
        while piece := await process.stderr.read(PIECE_BYTES):
            *lines, rest = (rest[-PIECE_BYTES:] + piece).split(b"\n")
            for line in filter(None, (plain_line(line.decode(errors="replace")) for line in lines)):
                if line.startswith(('{"message_type":"error"', "error:")):
                    if await asyncio.to_thread(self._has_vanished, _message(line)):
                        continue
                    self.has_unread = True
                if self._is_hopeless(line):
                    with suppress(ProcessLookupError):
                        process.send_signal(signal.SIGINT)

    async def watch(self, process: asyncio.subprocess.Process) -> None:
        """Kill restic when it makes no progress."""
        before = 0
        with suppress(OSError):  # restic has ended, or the kernel does not count its bytes
            while not self._has_stalled:
                await asyncio.sleep(STALL_S)
                counts = await asyncio.to_thread(Path(f"/proc/{process.pid}/io").read_text)
                moved = sum(map(int, re.findall(r"[rw]char: (\d+)", counts)))
                self._has_stalled, before = moved - before < STALL_BYTES, moved
            os.killpg(process.pid, signal.SIGKILL)

    def _has_vanished(self, message: str) -> bool:
        if (found := _UNEXPLAINED.fullmatch(message)) is None:
            return bool(_VANISHED.search(message))
        try:  # old versions give no reason, and a journal may exist again by now
            return (self._cwd / found[1]).lstat().st_ctime_ns > self._began_ns
        except OSError as error:
            return isinstance(error, FileNotFoundError)

    def _is_hopeless(self, line: str) -> bool:
        self._lines.append(line)
        if (retry := _RETRY.match(line)) is None:
            return False
        since_s = self._retried.setdefault(retry[1], time.monotonic())
        if "context canceled" not in retry[2]:
            self._cause = retry[2]
        if _CONFIG in retry[1] and (_ABSENT.search(retry[2]) or _REFUSED.search(retry[2])):
            return True  # from 0.17 on, restic would repeat its first request for 15 minutes
        return time.monotonic() - since_s > RETRY_S

    @property
    def quote(self) -> str:
        """Return the line that says best what went wrong."""
        if self.of_ssh:
            return plain_line(self.of_ssh)[:QUOTED]
        lines = [_message(line) for line in self._lines if not _RETRY.match(line)]
        lines = [line for line in lines if "context canceled" not in line]
        marks = ("subprocess ssh:", "ignoring error", "error", "Fatal:")
        best = (line for mark in marks for line in lines if line.startswith(mark))
        said = next(best, self._cause or (lines[0] if lines else ""))
        return shown(said.removeprefix("Fatal: ").removeprefix("subprocess "))[:QUOTED]

    def failure(self, url: str, code: int | None) -> MeshswarmError:
        """Return the error for users."""
        text, quote = "\n".join(self._lines), self.quote or f"it ended with code {code}"
        if self._has_stalled:
            return Conflict(f"restic got no answer from {url} or from the disk for {STALL_S:g} s")
        if code == -signal.SIGKILL:
            return Conflict("restic was killed", hint="check whether the host ran out of memory")
        if "Host key verification failed" in self.of_ssh:
            return Conflict(
                f"the SSH key of the server at {url} has changed or is unknown",
                hint="if you trust it, run `meshswarm backup enable REPOSITORY --ssh-key FILE`",
            )
        if "SSH_FX_FAILURE" in quote:
            quote += "; the server may have no space left"
        if _REFUSED.search(quote):
            return Conflict(f"{url} refuses the login: {quote}")
        if "wrong password or no key found" in text:
            return Denied(f"the passphrase does not open {url}")
        if locked := re.search(r'repository is already locked[^\n\\"]*', text):
            return Conflict(
                f"the {locked[0]}", hint="a lock expires 30 minutes after its holder's end"
            )
        is_opening = "unable to open config file" in text or _CONFIG in text
        if is_opening and _ABSENT.search(text):
            return NotFound(f"there is no repository at {url}", details=[f"restic: {quote}"])
        if _DAMAGE.search(text):
            return Corrupt(
                f"the data in {url} is damaged or cannot be read: {quote}",
                hint="`restic check --read-data` says how to repair the repository",
            )
        return Conflict(f"restic failed on {url}: {quote}")


def _expire_cache(cache: Path) -> None:
    """Delete old files of the cache. Older versions of restic keep forgotten snapshots for ever."""
    oldest_ns = time.time_ns() - CACHE_DAYS * 86_400 * 10**9
    with suppress(OSError):  # another call is deleting them too, or the next one tries again
        for folder in cache.glob("?" * 64):
            if folder.stat().st_mtime_ns < oldest_ns:  # restic sets this time at each use
                shutil.rmtree(folder)
        for file in cache.glob("*/snapshots/*/*"):
            if file.stat().st_mtime_ns < oldest_ns:
                file.unlink()


def _message(line: str) -> str:
    """Return the words in a line, which newer versions print as JSON."""
    with suppress(ValueError, KeyError, TypeError):
        said = json.loads(line)
        if said["message_type"] == "error":
            error = dict(said["error"])
            why = os.strerror(error["Err"]) if "Err" in error else error.get("message")
            return f"error at {said['item']}: {why or 'it cannot be read'}"
        return str(said["message"]).partition("\n")[0]
    return line


async def _stop(process: asyncio.subprocess.Process) -> None:
    for number in (signal.SIGINT, signal.SIGKILL):
        if process.returncode is None:
            with suppress(ProcessLookupError):
                process.send_signal(number)
        with suppress(TimeoutError):
            async with asyncio.timeout(STOP_S):
                async for _ in pieces_of(process):
                    pass  # the pipe of an ended program stays open until all of it is read
                await process.wait()
                return


async def pieces_of(process: asyncio.subprocess.Process) -> AsyncIterator[bytes]:
    """Yield restic's standard output."""
    assert process.stdout is not None
    while piece := await process.stdout.read(PIECE_BYTES):
        yield piece


async def output_of(process: asyncio.subprocess.Process) -> bytes:
    """Return restic's standard output, which may have `MAX_OUTPUT_BYTES`."""
    output = bytearray()
    async for piece in pieces_of(process):
        output += piece
        if len(output) > MAX_OUTPUT_BYTES:
            raise Conflict(f"restic printed more than {MAX_OUTPUT_BYTES >> 20} MiB, the limit")
    return bytes(output)


def _leading_objects(text: str) -> tuple[list[Any], str]:
    """Return the complete objects at the start of a part of a JSON list, and the remaining text."""
    objects, end, decoder = [], 0, json.JSONDecoder()
    with suppress(ValueError):  # the next piece completes this object
        while found := _NEXT_OBJECT.match(text, end):
            one, end = decoder.raw_decode(text, found.end())
            objects.append(one)
    return objects, text[end:]


def parsed(output: bytes) -> Any:
    """Return the value of restic's JSON."""
    try:
        return json.loads(output)
    except ValueError as error:
        raise Conflict(f"restic's answer is not valid JSON: {output[:100]!r}") from error
