# A GitHub Actions workflow that tests an image in a cluster on the runner. Copy it to .github/workflows/, and the other
# files of this folder to ci/. The repository's Dockerfile must serve HTTP on port 8080.
name: cluster
on: [push]
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    env:
      K3SUP_INVENTORY: ci/inventory.yaml
    steps:
      - uses: actions/checkout@v4
      - name: Install k3sup-rs
        env:
          # The URL of a release's tarball.
          TARBALL: ${{ vars.K3SUP_TARBALL }}
        run: curl --fail --location "$TARBALL" | sudo tar -xzC /usr/local --strip-components=1
      - name: Build the image
        run: docker build --tag app:ci . && docker save --output ci/app.tar app:ci
      - name: Create the cluster, and wait for the application
        run: k3sup-rs up
      - name: Test
        run: |
          address=$(sudo kubectl get service app -o 'jsonpath={.status.loadBalancer.ingress[0].ip}')
          curl --fail --retry 3 --retry-all-errors "http://$address/"
      # Only a runner that outlives the job needs this.
      - name: Remove the cluster
        if: always()
        run: k3sup-rs reset --yes --delete-snapshots
