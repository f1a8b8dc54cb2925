# Debian's Redmine with Puma and Sidekiq. Its uploads lie where the official image has them.
echo 'redmine redmine/instances/default/dbconfig-install boolean false' | debconf-set-selections
apt_install redmine-pgsql redmine puma ruby-sidekiq
install docker-entrypoint.sh /usr/local/bin/
install -m 644 database.yml configuration.yml /etc/redmine/default/
install -m 644 configuration.yml additional_environment.rb /usr/share/redmine/config/
rm -f /etc/redmine/default/secret_key.txt

cd /usr/share/redmine
install -d -o www-data -g www-data /usr/src/redmine/files tmp log /var/lib/redmine/default/public
sed -i "/gem 'puma'/d" Gemfile
sed -i 's/redmine_detect_update = true/redmine_detect_update = false/' \
    config/environments/production.rb
printf 'gem "puma"\ngem "sidekiq"\n' > Gemfile.local
BUNDLE_WITHOUT=development:test bundle install --local --quiet
bundle config set --local without development:test
chown -R www-data: db /var/lib/redmine /var/log/redmine
