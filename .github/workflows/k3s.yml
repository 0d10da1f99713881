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
