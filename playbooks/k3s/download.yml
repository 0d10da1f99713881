# Downloads a K3s release on the host, verifies its checksum, and stores it next to the running binary.

# With `--check` nothing is downloaded, so callers need to know whether the file exists.
- name: Look for the downloaded release
  stat:
    path: "{{ layout.binary }}-{{ k3s_source.version }}"
    get_checksum: false
  register: release
- name: Download and verify K3s
  shell:
    cmd: |
      set -eu
      # AppArmor may let curl write only to temporary directories.
      scratch=$(mktemp -p /var/tmp 2>/dev/null || mktemp)
      trap 'rm -f "$scratch"' EXIT
      get() {
        if command -v curl >/dev/null 2>&1; then curl -fsSL -o "$scratch" "$1"; else wget -q -O "$scratch" "$1"; fi
        cat "$scratch" >"$2"
      }
      release={{ (layout.binary ~ '-' ~ k3s_source.version) | quote }}
      part=$release.part
      url={{ k3s_source.url | quote }}
      get "$url" "$part"
      get {{ k3s_source.sums_url | quote }} "$part.sums"
      wanted=$(awk -v name={{ k3s_source.file | quote }} '$2 == name || $2 == "*" name { print $1 }' "$part.sums")
      found=$(sha256sum "$part" | cut -d ' ' -f 1)
      rm -f "$part.sums"
      if [ -z "$wanted" ] || [ "$wanted" != "$found" ]; then
        rm -f "$part"
        echo "the SHA-256 of $url is $found, expected ${wanted:-one in the list, which has none}" >&2
        exit 1
      fi
      chmod 0755 "$part"
      mv "$part" "$release"
    creates: "{{ layout.binary }}-{{ k3s_source.version }}"
    timeout: 1800
