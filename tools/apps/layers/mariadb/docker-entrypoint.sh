#!/bin/bash
# Like the official image: root repairs the owners, and the user mysql initialises an empty folder.
set -eu
[[ $1 != -* ]] || set -- mariadbd "$@"
[ "$1" = mariadbd ] || exec "$@"
if [ "$(id -u)" = 0 ]; then
    find /var/lib/mysql /run/mysqld ! -user mysql -exec chown mysql: {} +
    exec setpriv --reuid mysql --regid mysql --clear-groups "$0" "$@"
fi
if [ ! -d /var/lib/mysql/mysql ]; then
    if [ -n "${MARIADB_RANDOM_ROOT_PASSWORD:-}" ]; then
        MARIADB_ROOT_PASSWORD=$(head -c 1k /dev/urandom | sha1sum | cut -c 1-32)
    fi
    mariadb-install-db --datadir=/var/lib/mysql --rpm --skip-test-db \
        --auth-root-authentication-method=normal
    "$@" --skip-networking &
    until mariadb-admin -u root --silent ping; do kill -0 $!; sleep 1; done
    mariadb -u root -e "
        drop user if exists root@'127.0.0.1', root@'::1', root@'$HOSTNAME';
        grant all on *.* to root identified by '$MARIADB_ROOT_PASSWORD' with grant option;
        set password = password('$MARIADB_ROOT_PASSWORD');
        create database $MARIADB_DATABASE;
        grant all on $MARIADB_DATABASE.* to '$MARIADB_USER' identified by '$MARIADB_PASSWORD';
        shutdown"
    wait
fi
exec "$@"
