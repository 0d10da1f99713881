#!/bin/sh
# Records demo.svg from a real run in a temporary lab. It needs k3sup-rs and termtosvg (PyPI) in PATH.
set -eu

# Prints a command behind a prompt, runs it, and leaves time to read its output.
show() {
  printf '$ %s\n' "$*"
  sleep 1
  "$@"
  sleep 3
}

if [ "${1-}" = --play ]; then
  show k3sup-rs up
  clear
  show k3sup-rs lab kill server1
  show k3sup-rs status
  clear
  show k3sup-rs lab start server1
  show k3sup-rs status
  exit
fi

images=$(cd "$(dirname "$0")" && pwd)
HOME=$(mktemp -d)
export HOME
unset XDG_CONFIG_HOME XDG_STATE_HOME XDG_CACHE_HOME K3SUP_LAB_DIR K3SUP_INVENTORY
cd "$HOME"
cp "$images/../../inventories/lab.yaml" inventory.yaml
cp "$images/record.sh" .
trap 'k3sup-rs lab rm --yes && rm -r "$HOME"' EXIT
termtosvg "$images/demo.svg" --command "sh record.sh --play" --screen-geometry 112x44 \
  --template gjm8 --min-frame-duration 400 --loop-delay 3000
