#!/bin/sh
# Adds a tarball for macOS to a release. It is the one for Linux with another program, so it has the
# programs of all hosts. Only tools that macOS has are used.
#
# Usage: package-macos.sh RELEASE_DIR x86_64|aarch64 PROGRAM
set -eu
release=$(cd "$1" && pwd) machine=$2 program=$3
linux=$(basename "$release"/k3sup-rs-*-"$machine"-linux.tar.gz .tar.gz)
macos=${linux%-linux}-macos
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

tar -xzf "$release/$linux.tar.gz" -C "$work"
tree=$work/$macos
mv "$work/$linux" "$tree"
mkdir -p "$tree/share/k3sup-rs"
install -m 0644 "$tree/bin/k3sup-rs" "$tree/share/k3sup-rs/k3sup-rs-$machine"
install -m 0755 "$program" "$tree/bin/k3sup-rs"
# These run only on Linux.
rm "$tree/bin/k3sup-rs-executor" "$tree/bin/etcd"
# The variable keeps the extended attributes of macOS out of the archive.
COPYFILE_DISABLE=1 tar -czf "$release/$macos.tar.gz" -C "$work" "$macos"
(cd "$release" && shasum -a 256 "$macos.tar.gz" >>SHA256SUMS)
