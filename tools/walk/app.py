"""The image of the walker's app, which tells over HTTP what it sees, and stores rows."""

from contextlib import closing
from http.client import HTTPConnection, HTTPException

from attrs import evolve

from tools.rig import postgres
from tools.rig.image import Image, Layer

IMAGE = "walk-app:1"

PROGRAMS = {
    # Each start has a token, which the logs must show. A stop takes a moment, so its order shows.
    "/bin/app": """
        trap 'sleep 0.2; exit 0' TERM
        echo began $(tee /tmp/token < /proc/sys/kernel/random/uuid)
        grep -qs bad /version && exit 3
        httpd -f -p 80 -h /www & wait
    """,
    "/bin/facts": """
        exec 2> /dev/null
        echo version=$(cat /version) variable=$VARIABLE
        echo file=$(cat /etc/settings) secret=$(cat /run/secrets/word)
        echo rows=$(cat /data/rows)
        exit ${1:-0}
    """,
    "/www/cgi-bin/facts": "echo; facts; echo token=$(cat /tmp/token)",
    "/www/cgi-bin/write": "echo; printf $QUERY_STRING, >> /data/rows && echo is=written",
    # An answer that has begun and then pauses would count as complete when its task stops.
    "/www/cgi-bin/db": "x=$(timeout 4 wget -qO- http://$DB/cgi-bin/facts 2>&1); echo; echo $x",
    "/bin/writable": "awk '$4 ~ /^rw/ { print $2 }' /proc/mounts | grep -E \"^/($1)(/|$)\"",
    "/www/cgi-bin/sight": r"""
        exec 2> /dev/null
        echo
        tr '\0 ' '\n_' < /proc/1/environ | sed "s/^/variable:/; s/=$(hostname)$/=HOST/"
        find /mnt -exec stat -c owner:%n=%u:%g:%a {} +
        find /mnt -type f -exec grep -H '' {} + | sed 's/:/=/; s/^/text:/'
        for path in $(writable 'mnt|data|dev/shm'); do
            echo free:$path=$(($(stat -fc '%a * %S' $path)))
        done
        echo host=$(hostname)
    """,
    # Add a word to a file in each writable mount. The file belongs to another user than root.
    "/bin/note": """
        for path in $(writable mnt); do
            printf $2, >> $path/$1 && chown 70:71 $path/$1 && sync $path/$1 $path || exit 1
        done
    """,
    "/www/cgi-bin/note": "echo; note ${QUERY_STRING/,/ } && echo is=written",
    "/www/cgi-bin/overwrite": """
        echo
        for file in $(find /mnt -name ${QUERY_STRING%,*}); do
            printf ${QUERY_STRING#*,} > $file && sync $file && echo is=written
        done
    """,
    "/bin/migrate": """
        for path in $(writable mnt); do
            printf $VARIABLE > $path/migrated && sync $path/migrated $path
        done
        facts $1
    """,
}

TARGETS = ("/mnt/a", "/mnt/a/inner", "/mnt/b")
"""Where a service may mount something. The image has a folder with a file at each place."""

POSTGRES_IMAGE = "walk-postgres:1"

SQL = "psql -h 127.0.0.1 -U postgres -XqAtc"
READ_ROWS = f"""{SQL} "select string_agg(row || ',', '' order by row) from rows" """

WITH_POSTGRES = {
    "/bin/app": """
        [ "$1" = postgres ] || exec "$@"
        echo began $(tee /tmp/token < /proc/sys/kernel/random/uuid)
        (until pg_isready -qh 127.0.0.1; do sleep 0.2; done; exec httpd -f -p 80 -h /www) &
        exec docker-entrypoint.sh "$@" > /tmp/log 2>&1
    """,
    "/bin/facts": PROGRAMS["/bin/facts"].replace("cat /data/rows", READ_ROWS),
    "/www/cgi-bin/write": f"""
        echo; {SQL} "insert into rows values ($QUERY_STRING)" && echo is=written
    """,
}
"""The programs that differ if real PostgreSQL stores the rows."""


def saved_image() -> bytes:
    """Return the image as an archive for `docker load`."""
    layer = Layer()
    layer.copy_busybox()
    layer.file("/etc/passwd", "root:x:0:0::/:/bin/sh\n")
    layer.folder("/mnt")
    for owner, target in enumerate(TARGETS, 33):
        layer.folder(target, mode=0o775, owner=owner)
        layer.file(f"{target}/seed", str(owner), mode=0o640)
    for path, script in PROGRAMS.items():
        layer.file(path, f"#!/bin/sh\n{script}\n", mode=0o755)
    return Image(layer=layer.close(), variables={"PATH": "/bin"}, command=("app",)).saved(IMAGE)


def saved_postgres_image() -> bytes:
    """Return the image of the database with PostgreSQL as an archive for `docker load`."""
    layer = postgres.layer_of("create table rows (row integer)", postgres.USUAL)
    for path, script in (PROGRAMS | WITH_POSTGRES).items():
        layer.file(path, f"#!/bin/sh\n{script}\n", mode=0o755)
    image = postgres.official_image(PGDATA="/data", POSTGRES_HOST_AUTH_METHOD="trust")
    return evolve(image, layer=layer.close(), entrypoint=("app",), volumes=()).saved(POSTGRES_IMAGE)


def facts_in(text: str) -> dict[str, str]:
    """Return the `NAME=VALUE` words of the app's output."""
    return dict(word.split("=", 1) for word in text.split() if "=" in word)


def ask(address: str, port: int, page: str) -> dict[str, str]:
    """Return the app's answer, which is empty if the app cannot be reached, or ends meanwhile."""
    try:
        with closing(HTTPConnection(address, port, timeout=5)) as connection:
            connection.request("GET", f"/cgi-bin/{page}")
            facts = facts_in(connection.getresponse().read().decode())
    except OSError, HTTPException:
        return {}
    last = {"facts": "token", "sight": "host"}.get(page)
    return facts if last is None or last in facts else {}
