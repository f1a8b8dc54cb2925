"""Images with the real MariaDB, Redis and SQLite. Each function installs its programs.

The images of MariaDB and Redis have the users, folders and manner of starting of the official ones.
"""

import shutil
from collections.abc import Sequence
from pathlib import Path

from tools.rig.image import Image, Layer
from tools.rig.packages import from_conda, from_debian

MARIADB_PACKAGES = (
    *("mariadb-server-core", "mariadb-client-core", "mariadb-client"),
    *("libaio1", "libedit2", "libncurses6", "libnuma1", "liburing2"),
)
"""These are the names in Debian 12. conda-forge's `mariadb` is only a client library."""

USER_ID = 999
PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/bin"
AS_USER = f"/usr/local/bin/setpriv --reuid {USER_ID} --regid {USER_ID} --clear-groups"

MARIADB_SETTINGS = "[mariadbd]\nskip-name-resolve\ninnodb-log-file-size=8M\n"

# The temporary server listens on no TCP port, so clients see only the finished database.
MARIADB_START = f"""
[ "$(id -u)" != 0 ] || {{ chown -R mysql: /var/lib/mysql; exec {AS_USER} "$0" "$@"; }}
if [ ! -d /var/lib/mysql/mysql ]; then
    mariadb-install-db --force --skip-test-db --auth-root-authentication-method=normal
    mariadbd --skip-networking &
    until mariadb-admin -u root --silent ping; do kill -0 $!; sleep 0.2; done
    mariadb -u root -e "
        drop user if exists root@'127.0.0.1', root@'::1', root@'$(hostname)';
        grant all on *.* to root identified by '$MARIADB_ROOT_PASSWORD' with grant option;
        set password = password('$MARIADB_ROOT_PASSWORD');
        shutdown"
    wait
fi
exec "$@"
"""

# The official image repairs no owners once the folder has files such as those of the recipe.
REDIS_START = f"""
case $1 in
    -*) cd /data; umask 077; exec {AS_USER} redis-server "$@" ;;
    *) exec "$@" ;;
esac
"""

# The connection stays open, so new rows remain in the write-ahead log.
APP_START = f"""
{{ echo 'pragma journal_mode=wal; create table if not exists orders (id);'; sleep 100000; }} |
    {AS_USER} sqlite3 -bail /data/app.db
"""


def mariadb_image() -> Image:
    """Return the stand-in for `mariadb`. Its only variable is `MARIADB_ROOT_PASSWORD`."""
    home = from_debian("mariadb", MARIADB_PACKAGES)
    libraries = ":".join(map(str, sorted(home.glob("**/lib/*-linux-gnu"))))
    clients = ("mariadb", "mariadb-admin", "mariadb-dump", "my_print_defaults")
    programs = ["usr/sbin/mariadbd", *(f"usr/bin/{client}" for client in clients)]
    layer = _base("mysql", MARIADB_START, [home / program for program in programs], libraries)
    for name in (*programs, "usr/bin/mariadb-install-db", "usr/share/mysql"):
        layer.copy(home / name, name)
    layer.file("/etc/mysql/my.cnf", MARIADB_SETTINGS)
    layer.folder("/run/mysqld", owner=USER_ID)
    layer.folder("/var/lib/mysql", owner=USER_ID)
    return Image(
        layer=layer.close(),
        variables={"PATH": PATH, "LD_LIBRARY_PATH": libraries},
        entrypoint=("docker-entrypoint.sh",),
        command=("mariadbd",),
        volumes=("/var/lib/mysql",),
    )


def redis_image() -> Image:
    """Return the stand-in for `redis`. It starts the server if its command is an option."""
    home = from_conda("redis-server")
    return _with_data("redis", REDIS_START, [home / "bin/redis-server", home / "bin/redis-cli"])


def sqlite_app_image() -> Image:
    """Return an app that creates the table `orders` in `/data/app.db`, and keeps the file open."""
    home = from_conda("sqlite")
    return _with_data("app", APP_START, [home / "bin/sqlite3"], stop_signal="SIGKILL")


def _with_data(user: str, start: str, programs: Sequence[Path], stop_signal: str = "") -> Image:
    layer = _base(user, start, programs)
    for program in programs:
        layer.copy(program)
    layer.folder("/data", owner=USER_ID)
    return Image(
        layer=layer.close(),
        variables={"PATH": f"{programs[0].parent}:{PATH}"},
        entrypoint=("docker-entrypoint.sh",),
        stop_signal=stop_signal,
    )


def _base(user: str, start: str, programs: Sequence[Path], libraries: str = "") -> Layer:
    """Return a layer with a shell, the user, the entrypoint and the libraries of the programs."""
    layer, setpriv = Layer(), Path(shutil.which("setpriv") or "setpriv")
    layer.copy_busybox()
    layer.copy_libraries([*programs, setpriv], libraries)
    layer.copy(setpriv, "/usr/local/bin/setpriv")
    layer.file("/usr/local/bin/docker-entrypoint.sh", f"#!/bin/sh\nset -eu{start}", mode=0o755)
    layer.file("/etc/passwd", f"root:x:0:0::/:/bin/sh\n{user}:x:{USER_ID}:{USER_ID}::/:/bin/sh\n")
    layer.file("/etc/group", f"root:x:0:\n{user}:x:{USER_ID}:\n")
    return layer
