# Debian's MariaDB, with the user and the network settings of the official image.
groupadd --system --gid 999 mysql
useradd --system --uid 999 --gid mysql mysql
apt_install mariadb-server
rm -rf /var/lib/mysql
install -d -o mysql -g mysql /var/lib/mysql /run/mysqld
sed -i '/^bind-address/d' /etc/mysql/mariadb.conf.d/50-server.cnf
printf '[mariadbd]\nhost-cache-size=0\nskip-name-resolve\n' > /etc/mysql/conf.d/docker.cnf
install docker-entrypoint.sh /usr/local/bin/
