# Lets needrestart restart services without asking, as on Ubuntu 24.04.
apt_install needrestart
echo "\$nrconf{restart} = 'a';" >/etc/needrestart/conf.d/automatic.conf
