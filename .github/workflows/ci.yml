name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      # .ci/run installs Debian packages as root, and test/hosts boots containers.
      image: golang:1.27.5-bookworm
      options: --init --privileged
    steps:
      - uses: actions/checkout@v5.0.0
        with:
          fetch-depth: 0 # .ci/run compares with earlier commits
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run
        env:
          CI_BASE: ${{ github.event.pull_request.base.sha }}
