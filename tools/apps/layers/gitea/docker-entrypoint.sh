#!/bin/bash
# Like the official image: all state is in /data, and Gitea runs as the user git. It has no sshd.
set -eu
[ "$1" = gitea ] || exec "$@"
settings=/data/gitea/conf/app.ini
mkdir -p /data/gitea/conf /data/gitea/log /data/git
[ -f $settings ] || cp /etc/templates/app.ini $settings
[ "$(stat -c %U $settings)" = git ] || chown -R git: /data/gitea /data/git
export HOME=/data/git USER=git
exec setpriv --reuid git --regid git --clear-groups "$@"
