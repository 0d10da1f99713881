# Checkouts of dotfiles and applications are made, moved to other versions, and updated.
- hosts: localhost
  gather_facts: false
  vars:
    work: "{{ out }}/work"
    checkouts:
      - {dest: default}
      - {dest: main, version: main}
      - {dest: branch, version: dev}
      - {dest: tag, version: v1}
      - {dest: shallow, depth: 1}
      - {dest: shallow-tag, version: v1, depth: 1}
      - {dest: shallow-hash, version: "{{ first.stdout }}", depth: 1}
      - {dest: single, version: dev, single_branch: true}
      - {dest: bare, bare: true, remote: upstream}
    moves:
      - {dest: default, version: dev}
      - {dest: branch}
      - {dest: tag}
      - {dest: shallow, version: dev, depth: 1}
      - {dest: main, version: main}
      - {dest: single, version: dev, single_branch: true}
      - {dest: bare, bare: true, remote: upstream}
  environment:
    GIT_AUTHOR_NAME: Ada
    GIT_AUTHOR_EMAIL: ada@example.com
    GIT_AUTHOR_DATE: 2020-01-01T00:00:00Z
    GIT_COMMITTER_NAME: Ada
    GIT_COMMITTER_EMAIL: ada@example.com
    GIT_COMMITTER_DATE: 2020-01-01T00:00:00Z
  tasks:
    - shell: |
        set -e
        git init -q -b main {{ work }}/origin
        cd {{ work }}/origin
        git commit -q --allow-empty -m one
        git rev-parse HEAD
        git tag -a -m one v1
        git branch dev
        git commit -q --allow-empty -m two
      register: first
    - git: &checkout
        repo: "{{ work }}/origin"
        dest: "{{ work }}/{{ item.dest }}"
        version: "{{ item.version | default(omit) }}"
        depth: "{{ item.depth | default(omit) }}"
        single_branch: "{{ item.single_branch | default(omit) }}"
        bare: "{{ item.bare | default(omit) }}"
        remote: "{{ item.remote | default(omit) }}"
      loop: "{{ checkouts }}"
    - shell: &describe |
        for name in {{ checkouts | map(attribute='dest') | join(' ') }}; do
          cd {{ work }}/$name
          echo "== $name: $(git symbolic-ref -q HEAD) $(git log --format=%s | xargs)"
          git rev-parse -q --verify ORIG_HEAD
          git config --local --get-regexp '^(remote|branch|advice)\.'
          git for-each-ref --format='%(refname) %(subject)' refs/heads refs/tags
        done >{{ out }}/{{ report }}
      vars: {report: cloned}
    # Ansible cannot update a shallow clone of a tag.
    - git: *checkout
      loop: "{{ checkouts | rejectattr('dest', 'eq', 'shallow-tag') }}"
    - shell: |
        set -e
        cd {{ work }}/origin
        git commit -q --allow-empty -m three
        git tag v2
        git checkout -q dev
        git commit -q --allow-empty -m four
        git checkout -q main
    - git: *checkout
      loop: "{{ moves }}"
      register: moved
    - shell: *describe
      vars: {report: moved}
    - git: *checkout
      loop: "{{ moves }}"
      check_mode: true
    - assert: {that: "moved.results | map(attribute='changed') is all"}
    - file: {path: "{{ work }}", state: absent}
