# All that Gitea needs. The program itself is a further layer, from conda-forge.
apt_install git
useradd --uid 1000 --home-dir /data/git --shell /bin/bash git
mkdir /data
install -D -m 644 app.ini /etc/templates/app.ini
install docker-entrypoint.sh /usr/local/bin/
