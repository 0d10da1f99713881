# Replaces apt with the package manager $1, which is dnf or zypper. Its repository has the packages for pods,
# with the CNI plugins under the name $2. Each of them installs Debian's programs from apt's cache.
apt_install "$1" rpm createrepo-c
rm /usr/bin/apt-get /usr/bin/apt-cache
# Debian's rpm keeps its database in the home directory.
mkdir -p /etc/rpm
echo '%_dbpath /var/lib/rpm' >/etc/rpm/macros

package() {
    cat >/tmp/package.spec <<END
Name: $1
Version: 1
Release: 1
Summary: Debian's $2
License: Apache-2.0
BuildArch: noarch
$3
%description
%post
PATH=/usr/sbin:/usr/bin dpkg --install /var/cache/apt/archives/$2_*.deb
%files
END
    rpmbuild --quiet -bb --define '_rpmdir /srv/rpms' /tmp/package.spec
}
package runc runc 'Provides: /bin/sh'
package containerd containerd 'Requires(post): runc'
package "$2" containernetworking-plugins
createrepo_c --quiet /srv/rpms

if [ "$1" = dnf ]; then repositories=/etc/yum.repos.d; else repositories=/etc/zypp/repos.d; fi
mkdir -p $repositories
printf '[local]\nname=local\nbaseurl=file:///srv/rpms\nenabled=1\ngpgcheck=0\n' >$repositories/local.repo
