# Replaces systemd with OpenRC from the next boot on. $1 is the host's address, and $2 its gateway.
apt_install openrc sysvinit-core ifupdown

# The machine shares its kernel, so no script may set the clock, mount cgroups, or touch swap and disks.
cd /etc/init.d
for script in $(grep -l '^### END INIT INFO' ./*); do
    case ${script#./} in
    hostname.sh | networking | ssh | sendsigs | reboot | halt) ;;
    *) sed -i '/^### END INIT INFO/a exit 0' "$script" ;;
    esac
done
rm cgroups /etc/runlevels/*/cgroups
echo 'rc_sys="systemd-nspawn"' >>/etc/rc.conf
sed -i /getty/d /etc/inittab

cat >/etc/network/interfaces <<END
auto lo host0
iface lo inet loopback
iface host0 inet static
    address $1/24
    gateway $2
END

cat >prepare-kubelet <<'END'
#!/sbin/openrc-run
depend() { before k3sup ssh; }
start() { /usr/local/sbin/prepare-kubelet; }
END
chmod +x prepare-kubelet
rc-update add prepare-kubelet default

# systemd's package cannot be removed while it runs, and systemd-nspawn prefers its program to /sbin/init.
# Without the variable, init would look for an SELinux policy, and mount a new /sys over the cgroups.
rm /usr/lib/systemd/systemd /usr/bin/systemctl
printf '#!/bin/sh\nSELINUX_INIT=YES exec /sbin/init\n' >/usr/lib/systemd/systemd
chmod +x /usr/lib/systemd/systemd
