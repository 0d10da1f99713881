# Starts firewalld with its default zone, which admits only SSH.
apt_install firewalld
firewall-cmd --state
