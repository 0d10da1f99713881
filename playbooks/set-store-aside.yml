# Moves a stopped server's store out of the way. Its snapshots may be the newest, so they stay where commands find them.

- name: Move the store to a backup directory
  command:
    argv:
      - sh
      - -c
      - |
        [ -n "$(find "$1" -mindepth 1 -maxdepth 1 ! -name snapshots ! -name .metadata)" ] || exit 0
        mv -- "$1" "$2" && mkdir -m 700 -- "$1" || exit
        for name in .metadata snapshots; do [ ! -e "$2/$name" ] || mv -- "$2/$name" "$1/" || :; done
      - sh
      - "{{ layout.data_dir }}/server/db"
      - "{{ layout.data_dir }}/server/db-removed-{{ run.stamp }}"
    expand_argument_vars: false
    removes: "{{ layout.data_dir }}/server/db"
