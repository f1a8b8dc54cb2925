# Debian's Redis. As in the official image, it reads no file of settings.
groupadd --system --gid 999 redis
useradd --system --uid 999 --gid redis redis
apt_install redis-server
install -d -o redis -g redis /data
install docker-entrypoint.sh /usr/local/bin/
