name: Release check

on:
  workflow_call:
  # A tag's run sees only its own caches and those of main, so a run on main spares it the previous release's build.
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    strategy:
      fail-fast: false
      matrix:
        job: [packages, simulation, mutants, upgrades, rest]
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    env:
      JOB: ${{ matrix.job }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
      - name: Free disk space for the builds
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      # The cache has a folder for each commit, and release.rs names the commit.
      - if: matrix.job == 'upgrades'
        uses: actions/cache@cdf6c1fa76f9f475f3d7449005a359c84ca0f306 # v5.0.3
        with:
          path: target/releases/bin
          key: old-releases-${{ hashFiles('crates/xtask/src/release.rs') }}
          restore-keys: old-releases-
      - run: sudo env "PATH=$PATH" "HOME=$HOME" .ci/run release-check --all "--job=$JOB"
      - if: matrix.job == 'packages'
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: dist-ubuntu-24.04
          path: target/dist/
          if-no-files-found: error
