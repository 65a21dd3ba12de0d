name: Soak

on:
  schedule:
    - cron: "17 1 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  soak:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        # All parts that need no real engine. The part protoactor tests with Proto.Actor @latest.
        part: [samples, race, points, janitor, steps, explore, fuzz, actors, protoactor, maps, sim, reconcile, command, demo, releases, nested, sdks, etcd, hosts]
    container:
      # test/hosts boots containers.
      image: golang:1.27.5-bookworm
      options: --init --privileged
    steps:
      - uses: actions/checkout@v5.0.0
        with:
          fetch-depth: 0 # some tests build earlier releases
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - if: contains(fromJSON('["samples", "nested", "sdks", "hosts"]'), matrix.part)
        run: apt-get update -qq && apt-get install -y -qq --no-install-recommends chromium fish lintian nodejs npm prometheus shellcheck zsh
        env:
          DEBIAN_FRONTEND: noninteractive
      - run: .ci/soak ${{ matrix.part }}

  vulnerabilities:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container:
      image: golang:1.27.5-bookworm
    steps:
      - uses: actions/checkout@v5.0.0
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: go run golang.org/x/vuln/cmd/govulncheck@v1.11.0 ./...
