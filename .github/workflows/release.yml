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

  # A separate job, so that no build script of a dependency runs with write access to the repository.
  publish:
    needs: build
    runs-on: ubuntu-latest
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: dist
      - run: sha256sum --check --strict SHA256SUMS
      # gh keeps the release a draft until every file is uploaded.
      - name: Publish the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          NOTES: |
            Install on Linux, without root:

                curl -fsSL ${{ env.RELEASE_URL }}/install.sh | sh

            The [changelog](${{ github.server_url }}/${{ github.repository }}/blob/${{ github.ref_name }}/CHANGELOG.md) lists the changes.
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --title "$GITHUB_REF_NAME" --notes "$NOTES" ./*
