name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  RELEASE_URL: ${{ github.server_url }}/${{ github.repository }}/releases/download/${{ github.ref_name }}

jobs:
  build:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    # Each package is tried in its own network namespace, which needs privileges.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install the prerequisites
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update -qq
          apt-get install -qq --yes iproute2 python3-venv qemu-user-static
      - name: Check the tag and build the packages
        run: cargo xtask release "$GITHUB_REF_NAME" --url "$RELEASE_URL"
      - run: cargo xtask try-packages
      - uses: actions/upload-artifact@v6
        with:
          name: dist
          path: target/dist/
          if-no-files-found: error
          retention-days: 7

  macos:
    needs: build
    strategy:
      matrix:
        include:
          - {runner: macos-15, machine: aarch64}
          - {runner: macos-15-intel, machine: x86_64}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    env:
      MACHINE: ${{ matrix.machine }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          name: dist
          path: dist
      - name: Build the package
        run: |
          rustup toolchain install 1.100 --profile minimal
          cargo +1.100 build --locked --release --bin k3sup-rs
          .github/package-macos.sh dist "$MACHINE" target/release/k3sup-rs
      - name: Install and try it
        run: |
          sh dist/install.sh --from dist --prefix "$RUNNER_TEMP/prefix"
          cd "$RUNNER_TEMP"
          prefix/bin/k3sup-rs version
          prefix/bin/k3sup-rs inventory graph -i inventories/lab.yaml | grep server1
          prefix/bin/k3sup-rs render config -i inventories/lab.yaml --host server1
          file prefix/share/k3sup-rs/k3sup-rs-x86_64 | grep 'ELF.*x86-64'
          file prefix/share/k3sup-rs/k3sup-rs-aarch64 | grep 'ELF.*aarch64'
      - uses: actions/upload-artifact@v6
        with:
          name: macos-${{ matrix.machine }}
          path: dist/*-macos.tar.gz
          if-no-files-found: error
          retention-days: 7

  # A separate job, so that no build script of a dependency runs with write access to the repository.
  publish:
    needs: [build, macos]
    runs-on: ubuntu-latest
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          merge-multiple: true
      - run: |
          sha256sum --check --strict SHA256SUMS
          sha256sum -- *-macos.tar.gz >>SHA256SUMS
      # gh keeps the release a draft until every file is uploaded.
      - name: Publish the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          NOTES: |
            Install on Linux or macOS, without root:

                curl -fsSL ${{ env.RELEASE_URL }}/install.sh | sh

            The [changelog](${{ github.server_url }}/${{ github.repository }}/blob/${{ github.ref_name }}/CHANGELOG.md) lists the changes.
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --title "$GITHUB_REF_NAME" --notes "$NOTES" ./*
