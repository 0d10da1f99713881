# Prints what the host offers to the built-in node's kubelet, one fact a line. An unknown fact has no line.
# The arguments are the files and directories with the kubelet's settings.
PATH=/usr/local/sbin:/usr/local/bin:$PATH
export LC_ALL=C
has() { command -v "$1" >/dev/null; }
# Of the supported systems, only RHEL and its derivatives lack packages.
is_unavailable() {
    has dnf && found=$(timeout 25 dnf --quiet repoquery --whatprovides "$1") && [ -z "$found" ]
}

grep -rhsiE 'fail-?cgroupv1' "$@" | sed 's/^/setting /'
if has containerd; then
    containerd --version | sed -n 's/^containerd [^ ]* /containerd /p'
elif is_unavailable containerd; then
    echo missing containerd
elif has apt-cache; then
    apt-cache -o Dir::Cache::pkgcache= -o Dir::Cache::srcpkgcache= policy containerd | sed -n 's/^ *Candidate:/containerd/p'
fi
[ -x /usr/lib/cni/bridge ] || [ -x /usr/libexec/cni/bridge ] || [ -x /opt/cni/bin/bridge ] ||
    ! is_unavailable containernetworking-plugins || echo missing plugins
! ls /lib/ld-musl-* >/dev/null || ls /lib*/ld-linux-* >/dev/null || echo missing glibc
[ -e /proc/sys/net/bridge ] || modprobe -D br_netfilter >/dev/null || echo missing br_netfilter
