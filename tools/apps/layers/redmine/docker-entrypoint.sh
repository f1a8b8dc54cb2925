#!/bin/bash
# Like the official image: repair the owners, leave root, and migrate before the server starts.
set -eu
case $1 in rails | rake | sidekiq) ;; *) exec "$@" ;; esac
if [ "$(id -u)" = 0 ]; then
    install -d -o www-data /var/cache/redmine/default/tmp
    find /usr/src/redmine/files ! -user www-data -exec chown www-data: {} +
    exec setpriv --reuid www-data --regid www-data --clear-groups env HOME=/tmp "$0" "$@"
fi
cd /usr/share/redmine
if [ "$1" = rails ]; then
    bundle exec rake db:migrate
    rm -f tmp/pids/server.pid
    set -- ruby bin/rails "${@:2}"
fi
exec bundle exec "$@"
