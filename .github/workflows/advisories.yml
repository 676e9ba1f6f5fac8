name: Advisories

on:
  schedule:
    - cron: "17 5 * * *"
  push:
    branches: [main]
    paths: &inputs
      - "**/Cargo.lock"
      - "**/package-lock.json"
      - "**/requirements*.txt"
      - .github/osv-scanner.toml
  pull_request:
    paths: *inputs
  workflow_call:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          conda: osv-scanner=2
      - run: cargo xtask advisories
