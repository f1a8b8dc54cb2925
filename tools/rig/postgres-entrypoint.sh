#!/bin/sh
# The entrypoint of the rig's PostgreSQL image. It behaves as that of the official image does:
# root prepares the folders, the user postgres initialises an empty one, and then the server starts.
set -eu

fail() { echo "Error: $1" >&2; exit 1; }

# Export the variable $1: its own value, the content of the file that $1_FILE names, or else $2.
settle() {
    value=$(eval "printf %s \"\${$1:-}\"")
    file=$(eval "printf %s \"\${$1_FILE:-}\"")
    if [ -n "$file" ]; then
        [ -z "$value" ] || fail "set either $1 or $1_FILE"
        value=$(cat "$file")
    fi
    export "$1=${value:-$2}"
    unset "$1_FILE"
}

sql() { psql --no-psqlrc --no-password --set ON_ERROR_STOP=1 --username "$POSTGRES_USER" "$@"; }

create_files() {
    method=${POSTGRES_HOST_AUTH_METHOD:-scram-sha-256}
    if [ -z "$POSTGRES_PASSWORD" ] && [ "$method" != trust ]; then
        fail "an empty database needs POSTGRES_PASSWORD, or POSTGRES_HOST_AUTH_METHOD=trust"
    fi
    printf '%s\n' "$POSTGRES_PASSWORD" |
        eval "initdb --username \"\$POSTGRES_USER\" --pwfile /dev/stdin $POSTGRES_INITDB_ARGS"
    echo "host all all all $method" >>"$PGDATA/pg_hba.conf"
}

run_script() {
    echo "running $1"
    case $1 in
        *.sh) if [ -x "$1" ]; then "$1"; else . "$1"; fi ;;
        *.sql) sql --dbname "$POSTGRES_DB" --file "$1" ;;
        *.sql.gz) gunzip -c "$1" | sql --dbname "$POSTGRES_DB" ;;
        *) echo "$1 is ignored" ;;
    esac
}

# The temporary server listens on no TCP port, so clients see only the finished database.
fill() (
    export PGPASSWORD="$POSTGRES_PASSWORD"
    shift
    options=""
    for one; do options="$options '$(printf %s "$one" | sed "s/'/'\\\\''/g")'"; done
    pg_ctl start --wait --options "$options -c listen_addresses=''"
    sql --dbname postgres --set name="$POSTGRES_DB" <<'SQL'
select format('create database %I', :'name')
where not exists (select from pg_database where datname = :'name') \gexec
SQL
    for script in /docker-entrypoint-initdb.d/*; do
        if [ -e "$script" ]; then run_script "$script"; fi
    done
    pg_ctl stop --wait --mode fast
)

case ${1:-} in -*) set -- postgres "$@" ;; esac
[ "${1:-}" = postgres ] || exec "$@"

settle POSTGRES_PASSWORD ""
settle POSTGRES_USER postgres
settle POSTGRES_DB "$POSTGRES_USER"
settle POSTGRES_INITDB_ARGS ""

mkdir -p "$PGDATA"
if [ "$(id -u)" = 0 ]; then
    find "$PGDATA" /var/run/postgresql ! -user postgres -exec chown postgres {} +
    exec /usr/local/bin/setpriv --reuid postgres --regid postgres --clear-groups "$0" "$@"
fi
if [ -O "$PGDATA" ]; then chmod 00700 "$PGDATA"; fi

if [ -s "$PGDATA/PG_VERSION" ]; then
    echo "The folder has a database, so nothing is initialised."
else
    create_files
    fill "$@"
fi
exec "$@"
