# Hands the host's address $1 and its gateway $2 to NetworkManager.
mkdir -p /etc/NetworkManager/conf.d
# Without udev, which does not run in a container, it would try DHCP on each pod's interface.
printf '[main]\nno-auto-default=*\n' >/etc/NetworkManager/conf.d/container.conf
apt_install network-manager
nmcli connection add type ethernet con-name lan ifname host0 \
    ipv4.method manual ipv4.addresses "$1/24" ipv4.gateway "$2" ipv6.method ignore
nmcli connection up lan
systemctl --quiet disable address
