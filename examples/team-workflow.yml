# A GitHub Actions workflow that plans each pull request, and applies that plan after the merge. Copy it to
# .github/workflows/. docs/guide/team.md explains it.
name: cluster
on:
  pull_request:
    types: [opened, reopened, synchronize, closed]
permissions:
  contents: read
jobs:
  # This job has no secrets and cannot reach the hosts, so it is safe for forks.
  validate:
    if: github.event.action != 'closed'
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - name: Install k3sup-rs
        env:
          # The URL of a release's tarball.
          TARBALL: ${{ vars.K3SUP_TARBALL }}
        run: curl --fail --location "$TARBALL" | sudo tar -xzC /usr/local --strip-components=1
      - run: k3sup-rs validate

  # The other jobs need a runner that has k3sup-rs, gh, the SSH key and the keys of your secrets.
  plan:
    needs: validate
    if: github.event.pull_request.head.repo.full_name == github.repository
    runs-on: self-hosted
    permissions:
      contents: read
      pull-requests: write
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      # Exit code 7 means that the plan has changes.
      - run: k3sup-rs up --save-plan "$RUNNER_TEMP/plan.md" || test $? = 7
      - uses: actions/upload-artifact@v4
        with:
          name: plan-${{ github.event.pull_request.head.sha }}
          path: ${{ runner.temp }}/plan.md
      - name: Show the plan to the reviewers
        env:
          GH_TOKEN: ${{ github.token }}
          NUMBER: ${{ github.event.number }}
        # The last line is only for k3sup-rs, and a comment has at most 65,536 characters.
        run: sed '$d' "$RUNNER_TEMP/plan.md" | gh pr comment "$NUMBER" --body-file -

  apply:
    if: github.event.pull_request.merged && github.event.pull_request.head.repo.full_name == github.repository
    runs-on: self-hosted
    concurrency: cluster
    permissions:
      contents: read
      actions: read
    steps:
      - uses: actions/checkout@v4
        with:
          ref: ${{ github.event.pull_request.merge_commit_sha }}
          fetch-depth: 0
      - name: Fetch the plan that was reviewed
        env:
          GH_TOKEN: ${{ github.token }}
          PLANNED: ${{ github.event.pull_request.head.sha }}
        run: gh run download --name "plan-$PLANNED" --dir "$RUNNER_TEMP/reviewed"
      - run: k3sup-rs up --plan "$RUNNER_TEMP/reviewed/plan.md"
