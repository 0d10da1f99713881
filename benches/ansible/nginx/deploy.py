"""The role nginx as a pyinfra deploy, with the same template."""

from pyinfra import host
from pyinfra.operations import apt, files, server, systemd
from pyinfra.operations.util import any_changed

SITES = [{"name": "shop", "port": 8081}, {"name": "blog", "port": 8082}, {"name": "wiki", "port": 8083}]

apt.packages(["nginx", "logrotate"], no_recommends=True)
server.user("deploy", uid=2000, shell="/bin/sh", ensure_home=False)
settings = [
    files.line("/etc/nginx/nginx.conf", "worker_connections", replace="worker_connections 1024;"),
    files.link("/etc/nginx/sites-enabled/default", present=False),
]
for site in SITES:
    available = f"/etc/nginx/sites-available/{site['name']}"
    files.directory(f"/var/www/{site['name']}", user="deploy", mode="755")
    settings += [
        files.template("roles/nginx/templates/site.conf.j2", available, mode="644", item=site, inventory_hostname=host.name),
        files.link(f"/etc/nginx/sites-enabled/{site['name']}", target=available),
    ]
systemd.service("nginx", running=True, enabled=True)
server.shell("nginx -t", _if=any_changed(*settings))
systemd.service("nginx", reloaded=True, _if=any_changed(*settings))
