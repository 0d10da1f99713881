"""The tasks of site.yml as a pyinfra deploy, with the same files and templates."""

from io import StringIO

from pyinfra import host, inventory
from pyinfra.facts.files import File
from pyinfra.facts.server import Arch, Hostname
from pyinfra.operations import files, server, systemd
from pyinfra.operations.util import any_changed

OWNER = "www-data"
VARIABLES = {
    "owner": OWNER,
    "port": 8080,
    "workers": 4,
    "words": ["alpha", "beta", "gamma", "delta"],
    "inventory_hostname": host.name,
    "ansible_host": host.data.ssh_hostname,
    "ansible_hostname": host.get_fact(Hostname),
    "ansible_architecture": host.get_fact(Arch),
    "ansible_os_family": "Debian",
    "groups": {"web": [peer.name for peer in inventory]},
    "hostvars": {peer.name: {"ansible_host": peer.data.ssh_hostname} for peer in inventory},
    "jinja_env_kwargs": {"trim_blocks": True},
}
PUBLIC = {"user": OWNER, "group": OWNER, "mode": "644"}
ROOT = {"user": "root", "group": "root", "mode": "644"}
PRIVATE = {"user": "root", "group": OWNER, "mode": "640"}

files.directory("/etc/notes", user="root", group=OWNER, mode="750")
for path in ["/srv/notes", "/srv/notes/v1", "/srv/notes/shared"]:
    files.directory(path, user=OWNER, group=OWNER, mode="755")
files.directory("/var/log/notes", user=OWNER, group=OWNER, mode="750")
files.put("files/index.html", "/srv/notes/v1/index.html", **PUBLIC)
files.put("files/style.css", "/srv/notes/v1/style.css", **PUBLIC)
files.put(StringIO("User-agent: *\nDisallow: /drafts/\n"), "/srv/notes/v1/robots.txt", **PUBLIC)
files.put(StringIO("1\n"), "/srv/notes/v1/version", **PUBLIC)
files.link("/srv/notes/current", target="/srv/notes/v1")
files.template("templates/about.html.j2", "/srv/notes/v1/about.html", **PUBLIC, **VARIABLES)
files.put("files/rotation", "/etc/notes/rotation", **ROOT)
files.template("templates/motd.j2", "/etc/motd", **ROOT, **VARIABLES)
files.put(StringIO(f"{OWNER} soft nofile 65536\n{OWNER} hard nofile 65536\n"), "/etc/notes/limits.conf", **ROOT)
unit = files.template("templates/notes.service.j2", "/etc/systemd/system/notes.service", **ROOT, **VARIABLES)
settings = [
    files.template("templates/notes.conf.j2", "/etc/notes/notes.conf", **PRIVATE, **VARIABLES),
    files.template("templates/notes.env.j2", "/etc/notes/notes.env", **ROOT | {"mode": "600"}, **VARIABLES),
    files.template("templates/peers.j2", "/etc/notes/peers", **PRIVATE, **VARIABLES),
    files.put("files/notes", "/usr/local/bin/notes", **ROOT | {"mode": "755"}),
]
if not host.get_fact(File, "/var/log/notes/first"):
    server.shell("cp /srv/notes/v1/version /var/log/notes/first")
systemd.daemon_reload(_if=unit.did_change)
systemd.service("notes", running=True, enabled=True)
systemd.service("notes", restarted=True, _if=any_changed(unit, *settings))
