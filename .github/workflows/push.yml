# Runs the tests of .ci/run, and a few more, in parallel. If they pass for a tag such as v1.2.3, it publishes that release.
name: Push

on: [push, pull_request]

permissions: {}

jobs:
  check:
    # A pull request from a branch of this repository is checked by its push.
    if: github.event_name == 'push' || github.event.pull_request.head.repo.full_name != github.repository
    permissions:
      contents: read
    uses: ./.github/workflows/make.yml
    with:
      minutes: 60
      keep-builds: ${{ github.ref_type != 'tag' }} # a release must not depend on what another run has compiled
      targets: >-
        ["test", "lint", "apidiff",
        "test-integration ARGS=-ci", "test-versions ARGS=-ci", "test-long ARGS=-ci", "test-chaos ARGS=-ci", "test-simulation ARGS=-ci",
        "test-kafka3 ARGS=-ci", "test-zookeeper ARGS=-ci", "test-race ARGS=-ci", "test-packaging ARGS=-ci", "test-examples ARGS=-ci",
        "test-debezium ARGS=-ci"]

  release:
    if: startsWith(github.ref, 'refs/tags/v')
    needs: check
    permissions:
      contents: write # the release and its files
      packages: write # the image and the chart
    runs-on: ubuntu-24.04 # has Buildah, Helm and gh
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with:
          go-version-file: go.mod
          cache: false # a release must not depend on what another run has stored
      # No context names the registry. An enterprise's is a subdomain of its server.
      - name: Find the server's container registry
        run: |
          server=${GITHUB_SERVER_URL#https://}
          if [ "$server" = github.com ]; then registry=ghcr.io; else registry=containers.$server; fi
          printf '%s\n' "GH_HOST=$server" "REGISTRY=$registry" >> "$GITHUB_ENV"
      # The packaging tests run this step against a local registry.
      - id: publish
        name: Build the release, and push the image and the chart
        env:
          TOKEN: ${{ github.token }}
        run: |
          printf %s "$TOKEN" | buildah login --username "$GITHUB_ACTOR" --password-stdin "$REGISTRY"
          printf %s "$TOKEN" | helm registry login --username "$GITHUB_ACTOR" --password-stdin "$REGISTRY"
          TAG=$GITHUB_REF_NAME IMAGE=$REGISTRY/$GITHUB_REPOSITORY make release
      - name: Upload the files
        env:
          GH_TOKEN: ${{ github.token }}
          PRERELEASE: ${{ contains(github.ref_name, '-') }}
        run: gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --prerelease="$PRERELEASE" --notes-file dist/release-notes.md
