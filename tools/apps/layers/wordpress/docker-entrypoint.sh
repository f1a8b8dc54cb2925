#!/bin/bash
# Like the official image: fill an empty /var/www/html, and write wp-config.php with random salts.
set -eu
[[ $1 == apache2* ]] || exec "$@"
if [ ! -e index.php ] && [ ! -e wp-includes/version.php ]; then
    echo "WordPress not found in $PWD - copying now..." >&2
    tar -C /usr/src/wordpress -cf - . | tar -xf -
fi
if [ ! -s wp-config.php ]; then
    salt=$(head -c 1k /dev/urandom | sha1sum | cut -c 1-40)
    sed "s/put your unique phrase here/$salt/" /usr/src/wordpress/wp-config-docker.php > wp-config.php
    chown www-data: wp-config.php
fi
exec "$@"
