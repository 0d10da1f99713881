name: K3s releases

on:
  schedule:
    - cron: "43 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo xtask install
      - uses: actions/upload-artifact@v6
        with:
          name: program
          path: target/installed/bin/k3sup-rs
          retention-days: 7

  try:
    needs: build
    # K3s is installed on the runner itself, which is a disposable virtual machine.
    runs-on: ubuntu-latest
    timeout-minutes: 40
    strategy:
      fail-fast: false
      matrix:
        # The minor versions that support every operation of docs/guide/k3s.md.
        channel: [v1.33, v1.34, v1.35, v1.36, latest]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          name: program
          path: target/program
      - name: Let the runner log in to itself
        run: |
          ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519
          sudo install -D -m 0600 ~/.ssh/id_ed25519.pub /root/.ssh/authorized_keys
          sudo systemctl start ssh
      - name: Install, save and restore
        run: |
          chmod +x target/program/k3sup-rs
          address=$(hostname -I | cut -d ' ' -f 1)
          cargo xtask try-k3s ${{ matrix.channel }} --host "root@$address" --program target/program/k3sup-rs
      - if: failure()
        run: sudo journalctl --unit k3s --no-pager --lines 500

  tests:
    runs-on: ubuntu-latest
    timeout-minutes: 300
    # The tests use Debian 12's packages, and boot hosts with systemd-nspawn as root.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
      volumes: ["/lib/modules:/lib/modules:ro"]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install the prerequisites
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update -qq
          apt-get install -qq --yes python3-venv kmod
          # The test hosts are containers, which cannot load modules.
          modprobe --all br_netfilter overlay nf_conntrack vxlan
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Download the newest releases of two minor versions
        shell: bash
        run: |
          for channel in v1.33 v1.34; do
            # A channel redirects to the page of its release.
            page=$(curl -fsSL -o /dev/null -w '%{url_effective}' "https://update.k3s.io/v1-release/channels/$channel")
            release=${page##*/}
            files=https://github.com/k3s-io/k3s/releases/download/$release
            mkdir -p "target/releases/$channel"
            (
              cd "target/releases/$channel"
              curl -fsSL --remote-name-all "$files/k3s" "$files/k3s-airgap-images-amd64.tar" "$files/sha256sum-amd64.txt" \
                "https://raw.githubusercontent.com/k3s-io/k3s/$release/install.sh"
              sha256sum --check --ignore-missing sha256sum-amd64.txt
              chmod +x k3s
            )
          done
      - run: cargo xtask k3s target/releases/v1.34/k3s --older target/releases/v1.33/k3s
