# Debian's WordPress under Apache, at the paths of the official image.
apt_install apache2 libapache2-mod-php php-mysql php-gd php-xml php-mbstring \
    wordpress wordpress-theme-twentytwentyfive

# Debian links to the libraries of other packages, some of which are only recommended.
find /usr/share/wordpress -xtype l -delete
cp --recursive --dereference /usr/share/wordpress /usr/src/wordpress
rm -rf /usr/share/wordpress /var/www/html /usr/src/wordpress/{wp-config.php,.htaccess}
cp wp-config-docker.php /usr/src/wordpress/
chown -R www-data: /usr/src/wordpress
install -d -o www-data -g www-data -m 1777 /var/www/html

a2enmod -q rewrite
sed -i 's/AllowOverride None/AllowOverride All/' /etc/apache2/apache2.conf
ln -sf /dev/stderr /var/log/apache2/error.log
ln -sf /dev/stdout /var/log/apache2/access.log
install docker-entrypoint.sh apache2-foreground /usr/local/bin/
