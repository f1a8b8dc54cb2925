# PHP loses its driver for MariaDB. Apache starts and listens, but each page answers 500.
for settings in /etc/php/*/mods-available/mysqli.ini; do
    echo > "$settings"
done
