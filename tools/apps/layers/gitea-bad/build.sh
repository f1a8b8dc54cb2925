# The program is cut short, as by a download that broke off. It crashes at each start.
truncate --size 1M /usr/local/bin/gitea
