"""Real PostgreSQL for the rig: an image, and a client that records each confirmed write.

The programs are conda-forge's, since Debian's package would add a service and a user to this
machine. The image has only the files that the server needs, at the paths that they have here. It
behaves as the official image does; `postgres-entrypoint.sh` is its entrypoint.
"""

import itertools
import os
import re
import select
import shutil
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from attrs import frozen

from tools.rig.engine import Engine
from tools.rig.image import Image, Layer

RELEASES = {14: "14.23", 17: "17.10", 18: "18.6"}
"""The oldest major version that can have `standby: postgres`, the usual one, and the newest."""

USUAL = 17
PACKAGE = f"postgresql={RELEASES[USUAL]}"
HOME = Path(__file__).resolve().parents[2] / ".venv" / "postgres"
ENTRYPOINT = Path(__file__).with_name("postgres-entrypoint.sh")
DATA = "/var/lib/postgresql/data"
PORT = 5432
USER_ID = 999

PROGRAMS = (
    "bin/postgres",
    "bin/initdb",
    "bin/psql",
    "bin/pg_ctl",
    "bin/pg_dump",
    "bin/pg_dumpall",
    "bin/pg_isready",
    "bin/pg_basebackup",
    "bin/pg_receivewal",
    "bin/pg_waldump",
    "lib/libpqwalreceiver.so",
    "lib/plpgsql.so",
    "lib/dict_snowball.so",
)
SHARED = ("*.sql", "pg_*.sample", "*.bki", "*.txt", "extension/plpgsql*", "timezonesets/*")
SHARED_FOR_ENGLISH = ("tsearch_data/english.stop", "zoneinfo/UTC", "zoneinfo/GMT")

LISTENING = "listen_addresses = '*'\nunix_socket_directories = '/var/run/postgresql, /tmp'\n"
"""The official image has its socket in the first folder, and these clients look in the second."""

IMAGE = "meshswarm-test/postgres:1"
"""The image for a `Writer`: it creates the table `WRITES`, and asks for no password."""

WRITES = "create table writes (number bigint primary key)"

AGAIN_S = 0.25


def home_of(major: int) -> Path:
    """Return the folder with the programs of this major version."""
    return HOME if major == USUAL else HOME.with_name(f"postgres-{major}")


def volume_of(major: int) -> str:
    """Return where the official image of this major version expects its volume."""
    return DATA if major < 18 else "/var/lib/postgresql"


def install(major: int = USUAL) -> str | None:
    """Install PostgreSQL unless it is there. Return what prevents that, or None."""
    home, package = home_of(major), f"postgresql={RELEASES[major]}"
    for _ in range(3):  # a download can fail
        if (home / "bin/postgres").exists() or not shutil.which("micromamba"):
            break
        create = ["micromamba", "create", "--yes", "--quiet", "--channel", "conda-forge"]
        subprocess.run([*create, "--prefix", home, package], check=False)
    return None if (home / "bin/postgres").exists() else f"micromamba has not installed {package}"


def put_image(*engines: Engine) -> None:
    """Create `IMAGE` in these engines."""
    saved = saved_image()
    for engine in engines:
        engine.load(saved)


def saved_image() -> bytes:
    """Return `IMAGE` as an archive for `docker load`."""
    return official_image(WRITES, POSTGRES_HOST_AUTH_METHOD="trust").saved(IMAGE)


def official_image(first_statement: str = "", major: int = USUAL, **variables: str) -> Image:
    """Return the stand-in for `postgres:MAJOR`, with more variables and a script in `initdb.d`."""
    data = DATA if major < 18 else f"/var/lib/postgresql/{major}/docker"
    return Image(
        layer=layer_of(first_statement, major).close(),
        variables={"PATH": f"/usr/local/bin:{home_of(major)}/bin:/bin", "PGDATA": data, "TZ": "UTC"}
        | variables,
        entrypoint=("docker-entrypoint.sh",),
        command=("postgres",),
        volumes=(volume_of(major),),
        ports=(PORT,),
        stop_signal="SIGINT",
    )


def layer_of(first_statement: str, major: int) -> Layer:
    """Return the files of the image."""
    home = home_of(major)
    programs, setpriv = [home / name for name in PROGRAMS], Path(shutil.which("setpriv") or "")
    shared = [path for name in SHARED + SHARED_FOR_ENGLISH for path in home.glob(f"share/{name}")]
    sample = home / "share/postgresql.conf.sample"
    layer = Layer()
    layer.copy_busybox()
    layer.copy_libraries([*programs, setpriv])
    for path in (*programs, *shared):
        layer.copy(path)
    layer.copy(setpriv, "/usr/local/bin/setpriv")
    layer.file("/usr/local/bin/docker-entrypoint.sh", ENTRYPOINT.read_text(), mode=0o755)
    layer.file(str(sample), sample.read_text() + LISTENING)
    user = f"postgres:x:{USER_ID}:{USER_ID}::/var/lib/postgresql:/bin/sh"
    layer.file("/etc/passwd", f"root:x:0:0::/:/bin/sh\n{user}\n")
    layer.file("/etc/group", f"root:x:0:\npostgres:x:{USER_ID}:\n")
    layer.folder(volume_of(major), mode=0o1777, owner=USER_ID)
    layer.folder("/var/run/postgresql", mode=0o3777, owner=USER_ID)
    layer.folder("/docker-entrypoint-initdb.d")
    if first_statement:
        layer.file("/docker-entrypoint-initdb.d/first.sql", first_statement)
    return layer


def client(program: str, address: str, *arguments: str, port: int = PORT) -> list[str]:
    """Return the command line of `psql` or `pgbench` for the server at this address."""
    server = f"--dbname=postgresql://postgres@{address}:{port}/postgres"
    return [f"{HOME}/bin/{program}", server, *arguments]


def _psql(address: str, *arguments: str, port: int = PORT) -> list[str]:
    return client("psql", address, "-XqAt", "--set=ON_ERROR_STOP=1", *arguments, port=port)


def query(address: str, statement: str, port: int = PORT, connect_s: int = 2) -> str | None:
    """Return the result of a statement; None if the server does not give one."""
    environment = {**os.environ, "PGCONNECT_TIMEOUT": str(connect_s)}
    command = _psql(address, "-c", statement, port=port)
    done = subprocess.run(command, env=environment, check=False, capture_output=True, text=True)
    return done.stdout if done.returncode == 0 else None


def numbers_in(engine: Engine, folder: Path) -> set[int]:
    """Recover the database in this folder, and return the numbers of its rows."""
    read = "rm -f $PGDATA/postmaster.pid; echo 'table writes' | postgres --single postgres"
    run = ("run", "--rm", "--network=none", "--user=postgres", f"--volume={folder}:{DATA}", IMAGE)
    rows = engine.docker(*run, "sh", "-c", read)
    return {int(number) for number in re.findall(r'number = "(\d+)"', rows)}


@frozen
class Write:
    """A row that the database has confirmed. Times are those of `time.monotonic`."""

    number: int
    sent_s: float
    confirmed_s: float
    server: str
    """When the server that confirmed it was started."""


class Writer:
    """A client that inserts one row after another, and tries the next address after a failure.

    It waits `answer_s` for each confirmation, and `pause_s` between two rows.
    """

    _numbers = itertools.count(1)

    def __init__(
        self,
        addresses: Sequence[str],
        answer_s: float = 1.0,
        pause_s: float = 0.05,
        port: int = PORT,
    ) -> None:
        self.confirmed: list[Write] = []
        self.in_doubt: set[int] = set()
        """The rows that were sent without an answer. The database may have them."""
        self._addresses, self._answer_s, self._pause_s = addresses, answer_s, pause_s
        self._port, self._is_over = port, threading.Event()

    @contextmanager
    def writing(self) -> Iterator[Writer]:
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
            command = _psql(address, port=self._port)
            with subprocess.Popen(command, 0, None, pipe, pipe, nowhere) as psql:
                while self._write(psql) and not self._is_over.wait(self._pause_s):
                    pass
                psql.kill()
            if self._is_over.wait(AGAIN_S):
                return

    def _write(self, psql: subprocess.Popen[bytes]) -> bool:
        """Insert a row, and return whether it was confirmed. psql prints only after the commit."""
        assert psql.stdin is not None
        assert psql.stdout is not None
        number, sent_s = next(self._numbers), time.monotonic()
        insert = f"insert into writes values ({number}) returning pg_postmaster_start_time();\n"
        with suppress(BrokenPipeError):  # psql could not connect, and its output is at its end
            psql.stdin.write(insert.encode())
        has_answer = select.select([psql.stdout], [], [], self._answer_s)[0]
        if server := psql.stdout.read(200).decode().strip() if has_answer else "":
            self.confirmed.append(Write(number, sent_s, time.monotonic(), server))
        else:
            self.in_doubt.add(number)
        return bool(server)
