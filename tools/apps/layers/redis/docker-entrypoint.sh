#!/bin/bash
# Like the official image, whose build has the protected mode switched off.
set -eu
[[ $1 != -* ]] || set -- redis-server "$@"
[ "$1" = redis-server ] || exec "$@"
find . ! -user redis -exec chown redis {} +
exec setpriv --reuid redis --regid redis --clear-groups "$@" --protected-mode no
