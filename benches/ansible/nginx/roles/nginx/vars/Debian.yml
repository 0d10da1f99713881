nginx_packages: [nginx, logrotate]
