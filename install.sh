#!/bin/sh
# Installs or upgrades k3sup-rs from a release. See docs/guide/install.md.
#
# The shell parses the whole group in braces before it runs any of it, so a truncated download of
# this script does nothing.
{
set -eu
umask 022

# `cargo xtask release` sets this in the copy that is published with a release.
release=''
prefix=${HOME:+$HOME/.local}
# The suffix of files that are in their final directory but not yet in use.
staged=.new-$$

usage() {
  cat <<USAGE
Usage: sh install.sh [--from LOCATION] [--prefix DIR]

  --from LOCATION  The URL or directory with a release's SHA256SUMS and tarballs${release:+
                   (default: $release)}
  --prefix DIR     Install into DIR/bin and DIR/share (default: ~/.local)
USAGE
}

fail() {
  printf 'error: %s\nhint: %s\n' "$1" "$2" >&2
  exit 1
}

has() {
  command -v "$1" >/dev/null
}

parse_arguments() {
  while [ $# -gt 0 ]; do
    case $1 in
      --from=*) release=${1#*=} ;;
      --prefix=*) prefix=${1#*=} ;;
      --from) release=${2-} && shift $(($# > 1)) ;;
      --prefix) prefix=${2-} && shift $(($# > 1)) ;;
      -h | --help) usage && exit ;;
      *) fail "unknown argument: $1" "the options are --from LOCATION and --prefix DIR" ;;
    esac
    shift
  done
  [ -n "$release" ] || fail "the release's location is not set" \
    "pass --from with the URL or directory that contains SHA256SUMS"
  case $prefix in
    '') fail "the prefix is not set" "pass --prefix DIR" ;;
    /*) ;;
    # The shell does not expand the tilde in --prefix=~/dir.
    \~ | \~/*) prefix=$HOME${prefix#?} ;;
    *) prefix=$PWD/$prefix ;;
  esac
  prefix=${prefix%/}
}

# Copies the release's file $1 into the working directory.
download() {
  url=${release%/}/$1
  case $url in
    http://* | https://*)
      if has curl; then
        curl --fail --silent --show-error --connect-timeout 30 --location \
          --proto-redir "=https,${url%%:*}" --output "$work/$1" "$url"
      elif has wget; then
        wget -q -O "$work/$1" "$url"
      else
        fail "neither curl nor wget is installed" "install one of them"
      fi
      ;;
    *) cp -- "$url" "$work/$1" ;;
  esac || fail "cannot download $url" "check the location (--from) and your network"
}

# Downloads this machine's tarball, verifies it and unpacks it into $tree.
fetch_release() {
  machine=$(uname -m)
  [ "$machine" != arm64 ] || machine=aarch64
  download SHA256SUMS
  entry=$(grep -E "^[0-9a-f]{64}  k3sup-rs-[0-9A-Za-z.+-]+-$machine-$system\.tar\.gz\$" "$work/SHA256SUMS") ||
    fail "${release%/}/SHA256SUMS lists no tarball for $machine" \
      "check the location (--from); if the release has none, build from source with cargo install"
  tarball=${entry##* }
  [ "$entry" = "${entry%% *}  $tarball" ] ||
    fail "${release%/}/SHA256SUMS lists several tarballs for $machine" "pass --from with a single release"

  echo "Downloading $tarball"
  download "$tarball"
  actual=$($sha256 <"$work/$tarball")
  [ "${actual%% *}" = "${entry%% *}" ] ||
    fail "the checksum of $tarball is ${actual%% *}, but SHA256SUMS lists ${entry%% *}" \
      "nothing was installed; try again, and do not use this location if the error persists"
  tree=$work/${tarball%.tar.gz}
  tar -xzf "$work/$tarball" -C "$work" ||
    fail "cannot unpack $tarball into $work" "set TMPDIR to a directory with more free space"
}

# Copies every file next to its destination, so that a full disk or a missing permission stops the
# script before it has replaced anything.
stage_files() {
  for name in etcd etcdctl etcdutl; do
    if [ "$(readlink "$prefix/bin/$name")" != k3sup-rs ] && { [ -e "$prefix/bin/$name" ] || has $name; }; then
      echo "Keeping the $name that is already installed"
      rm -f "$tree/bin/$name"
    fi
  done
  # The program comes last, so that it never starts without the files of its own version.
  (cd "$tree" && find . ! -type d ! -path ./bin/k3sup-rs && echo ./bin/k3sup-rs) | cut -c 3- >"$work/files"
  while read -r file; do
    if [ -d "$prefix/$file" ] || ! mkdir -p "$prefix/${file%/*}" || ! cp -P "$tree/$file" "$prefix/$file$staged"; then
      fail "cannot write $prefix/$file" "check the permissions and the free space, or pass another --prefix"
    fi
  done <"$work/files"
  "$prefix/bin/k3sup-rs$staged" version </dev/null >/dev/null ||
    fail "the program in $tarball does not run on this machine" \
      "nothing was replaced; check that $prefix is not mounted with noexec"
}

# Renames the staged files. Each rename is atomic, and does not disturb a running program.
activate_files() {
  trap '' HUP INT TERM
  while read -r file; do
    mv -f "$prefix/$file$staged" "$prefix/$file" ||
      fail "cannot replace $prefix/$file" "check its owner, and run this script again"
  done <"$work/files"
}

clean_up() {
  if [ $? -ne 0 ] && [ -f "$work/files" ]; then
    while read -r file; do
      rm -f "$prefix/$file$staged" 2>/dev/null || :
    done <"$work/files"
  fi
  rm -rf "$work"
}

parse_arguments "$@"
case $(uname -s) in
  Linux) system=linux sha256=sha256sum ;;
  Darwin) system=macos sha256='shasum -a 256' ;;
  *) fail "releases are built for Linux and macOS, and this is $(uname -s)" "use a Linux virtual machine, or WSL 2" ;;
esac
for tool in "${sha256%% *}" tar gzip find; do
  has "$tool" || fail "$tool is not installed" "install it with your package manager"
done
work=$(mktemp -d) || fail "cannot create a temporary directory" "set TMPDIR to a writable directory"
trap clean_up EXIT
trap 'exit 1' HUP INT TERM
fetch_release
stage_files
activate_files

echo "Installed ${tarball%.tar.gz} as $prefix/bin/k3sup-rs"
if [ "$(command -v k3sup-rs)" != "$prefix/bin/k3sup-rs" ]; then
  echo "To use it, put its directory first in PATH: export PATH=\"$prefix/bin:\$PATH\""
fi
}
