# A GitHub Actions workflow that runs examples/lab-in-ci. Copy it to .github/workflows/.
name: cluster
on: [push]
jobs:
  lab:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - name: Build
        run: cargo build --release --locked
      - name: Run a cluster on this machine
        run: examples/lab-in-ci
        env:
          K3SUP: ${{ github.workspace }}/target/release/k3sup-rs
