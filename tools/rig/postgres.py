"""Real PostgreSQL for the rig: an image, and a client that records each confirmed write.

The programs are conda-forge's, since Debian's package would add a service and a user to this
machine. The image has only the files that the server needs, at the paths that they have here.
"""

import io
import itertools
import json
import os
import re
import select
import shutil
import subprocess
import tarfile
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from attrs import frozen

from tools.rig.engine import Engine

PACKAGE = "postgresql=17.10"
HOME = Path(__file__).resolve().parents[2] / ".venv" / "postgres"
IMAGE = "meshswarm-test/postgres:1"
DATA = "/var/lib/postgresql/data"
PORT = 5432
NOBODY = 65534

PROGRAMS = (
    "bin/postgres",
    "bin/initdb",
    "bin/psql",
    "bin/pg_dump",
    "bin/pg_isready",
    "lib/plpgsql.so",
    "lib/dict_snowball.so",
)
SHARED = ("*.sql", "*.sample", "*.bki", "*.txt", "extension/plpgsql*", "timezonesets/*")
SHARED_FOR_ENGLISH = ("tsearch_data/english.stop", "zoneinfo/UTC", "zoneinfo/GMT")

START = f"""
if [ ! -e {DATA}/PG_VERSION ]; then
    method=${{POSTGRES_PASSWORD_FILE:+scram-sha-256}}
    initdb --username postgres --auth trust --no-locale --no-instructions \\
        ${{method:+--pwfile "$POSTGRES_PASSWORD_FILE"}} || exit 1
    echo "host all all all ${{method:-trust}}" >> {DATA}/pg_hba.conf
    echo 'create table writes (number bigint primary key)' | postgres --single postgres
fi
exec postgres -c listen_addresses='*'
"""

ANSWER_S = 1.0
"""How long a writer waits for a confirmation before it connects again."""

PAUSE_S = 0.05
AGAIN_S = 0.25


def install() -> str | None:
    """Install PostgreSQL unless it is there. Return what prevents that, or None."""
    if not (HOME / "bin/postgres").exists() and shutil.which("micromamba"):
        create = ["micromamba", "create", "--yes", "--quiet", "--channel", "conda-forge"]
        subprocess.run([*create, "--prefix", HOME, PACKAGE], check=False)
    return None if (HOME / "bin/postgres").exists() else f"micromamba has not installed {PACKAGE}"


def put_image(*engines: Engine) -> None:
    """Create `IMAGE` in these engines."""
    repository, _, tag = IMAGE.partition(":")
    changes = [
        f"CMD {json.dumps(['sh', '-c', START])}",
        f"ENV PATH={HOME}/bin:/bin PGDATA={DATA} TZ=UTC",
        "USER nobody",
    ]
    files = _file_system()
    for engine in engines:
        with engine.api() as api:
            api.import_image_from_data(files, repository=repository, tag=tag, changes=changes)


def _file_system() -> bytes:
    programs = [HOME / name for name in PROGRAMS]
    linked = subprocess.run(["ldd", *programs], check=True, capture_output=True, text=True).stdout
    libraries = {Path(os.path.normpath(one)) for one in re.findall(r"(/\S+) \(0x", linked)}
    shared = [one for name in SHARED + SHARED_FOR_ENGLISH for one in HOME.glob(f"share/{name}")]
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:

        def add(name: str, content: bytes | None, *, mode: int = 0o755, owner: int = 0) -> None:
            member = tarfile.TarInfo(name.lstrip("/"))
            member.type = tarfile.DIRTYPE if content is None else tarfile.REGTYPE
            member.size, member.mode, member.uid = len(content or b""), mode, owner
            tar.addfile(member, io.BytesIO(content or b""))

        add("/tmp", None, mode=0o1777)
        add(DATA, None, mode=0o700, owner=NOBODY)
        add("/dumps", None, owner=NOBODY)
        add("/etc/passwd", f"nobody:x:{NOBODY}:{NOBODY}::/:/bin/sh\n".encode())
        add("/bin/sh", Path(shutil.which("busybox") or "busybox").read_bytes())
        for path in sorted({*programs, *libraries, *shared}):
            add(str(path), path.read_bytes())
    return buffer.getvalue()


def client(program: str, address: str, *arguments: str, port: int = PORT) -> list[str]:
    """Return the command line of `psql` or `pgbench` for the server at this address."""
    server = f"--dbname=postgresql://postgres@{address}:{port}/postgres"
    return [f"{HOME}/bin/{program}", server, *arguments]


def _psql(address: str, *arguments: str, port: int = PORT) -> list[str]:
    return client("psql", address, "-XqAt", "--set=ON_ERROR_STOP=1", *arguments, port=port)


def query(address: str, statement: str, port: int = PORT) -> str | None:
    """Return the result of a statement; None if the server does not give one."""
    environment = {**os.environ, "PGCONNECT_TIMEOUT": "2"}
    command = _psql(address, "-c", statement, port=port)
    done = subprocess.run(command, env=environment, check=False, capture_output=True, text=True)
    return done.stdout if done.returncode == 0 else None


def numbers_in(engine: Engine, folder: Path) -> set[int]:
    """Recover the database in this folder, and return the numbers of its rows."""
    read = "rm -f $PGDATA/postmaster.pid; echo 'table writes' | postgres --single postgres"
    run = ("run", "--rm", "--network=none", f"--volume={folder}:{DATA}", IMAGE, "sh", "-c", read)
    return {int(one) for one in re.findall(r'number = "(\d+)"', engine.docker(*run))}


@frozen
class Write:
    """A row that the database has confirmed. Times are those of `time.monotonic`."""

    number: int
    sent_s: float
    confirmed_s: float
    server: str
    """When the server that confirmed it was started."""


class Writer:
    """A client that inserts one row after another, and tries the next address after a failure."""

    _numbers = itertools.count(1)

    def __init__(self, addresses: Sequence[str]) -> None:
        self.confirmed: list[Write] = []
        self.in_doubt: set[int] = set()
        """The rows that were sent without an answer. The database may have them."""
        self._addresses = addresses
        self._is_over = threading.Event()

    @contextmanager
    def writing(self) -> Iterator["Writer"]:
        """Write in a thread during the block."""
        thread = threading.Thread(target=self._keep_writing, name="writer")
        self._is_over.clear()
        thread.start()
        try:
            yield self
        finally:
            self._is_over.set()
            thread.join()

    def _keep_writing(self) -> None:
        for address in itertools.cycle(self._addresses):
            pipe, nowhere = subprocess.PIPE, subprocess.DEVNULL
            with subprocess.Popen(_psql(address), 0, None, pipe, pipe, nowhere) as psql:
                while self._write(psql) and not self._is_over.wait(PAUSE_S):
                    pass
                psql.kill()
            if self._is_over.wait(AGAIN_S):
                return

    def _write(self, psql: "subprocess.Popen[bytes]") -> bool:
        """Insert a row, and return whether it was confirmed. psql prints only after the commit."""
        assert psql.stdin is not None
        assert psql.stdout is not None
        number, sent_s = next(self._numbers), time.monotonic()
        insert = f"insert into writes values ({number}) returning pg_postmaster_start_time();\n"
        with suppress(BrokenPipeError):  # psql could not connect, and its output is at its end
            psql.stdin.write(insert.encode())
        has_answer = select.select([psql.stdout], [], [], ANSWER_S)[0]
        if server := psql.stdout.read(200).decode().strip() if has_answer else "":
            self.confirmed.append(Write(number, sent_s, time.monotonic(), server))
        else:
            self.in_doubt.add(number)
        return bool(server)
