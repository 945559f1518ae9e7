# Runs what a push leaves out, and the checks whose result can change without a commit: known vulnerabilities, and
# scenarios from a new seed. Only make dist compiles the relay for every platform of a release.
name: Nightly

on:
  schedule:
    - cron: 23 2 * * *
  workflow_dispatch:

permissions: {}

jobs:
  check:
    permissions:
      contents: read
    uses: ./.github/workflows/make.yml
    with:
      minutes: 240
      targets: '["test-all", "vuln", "scenarios", "dist"]'
