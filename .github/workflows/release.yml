# See docs/releasing.md. The registries trust this file by its name.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

concurrency:
  group: release-${{ github.ref }}

jobs:
  source:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: cargo xtask publish "$GITHUB_REF_NAME" --versions-only
      # Compiles each crate from its package here, so that the job with the credentials does not have to.
      - run: cargo package --locked

  advisories:
    uses: ./.github/workflows/advisories.yml

  check:
    needs: source
    uses: ./.github/workflows/ci.yml

  # It also builds the packages for x86-64 Linux.
  release-check:
    needs: source
    uses: ./.github/workflows/release-check.yml

  # Each platform builds on its own kind of machine, because a profile-guided build runs the broker.
  dist:
    needs: source
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04-arm, macos-15, macos-15-intel]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          conda: ${{ runner.os == 'Linux' && 'zig=0.15' || '' }}
      - run: rustup component add llvm-tools
      - run: cargo xtask dist --check
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: dist-${{ matrix.runner }}
          path: target/dist/
          if-no-files-found: error

  image:
    needs: source
    strategy:
      fail-fast: false
      matrix:
        include:
          - { runner: ubuntu-24.04, arch: amd64 }
          - { runner: ubuntu-24.04-arm, arch: arm64 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 240
    env:
      ARCH: ${{ matrix.arch }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Build and save the image
        run: |
          docker build --file cluster-config/Dockerfile --tag "laneway:$ARCH" --provenance=false \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" .
          docker run --rm "laneway:$ARCH" --version
          mkdir -p target/image && cd target/image
          docker save --output "image-$ARCH.tar" "laneway:$ARCH"
          sha256sum "image-$ARCH.tar" > SHA256SUMS
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: image-${{ matrix.arch }}
          path: target/image/
          if-no-files-found: error

  publish:
    needs: [advisories, check, release-check, dist, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    environment: release
    permissions:
      contents: write # the GitHub release
      packages: write # the image and the chart
      id-token: write # trusted publishing to crates.io, PyPI and npm
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          # Trusted publishing needs a newer npm than the runner has.
          conda: nodejs=24 uv
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          path: target/artifacts
      - name: Log in to the container registry
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
        env:
          GH_TOKEN: ${{ github.token }}
      - id: crates
        uses: rust-lang/crates-io-auth-action@c6f97d42243bad5fab37ca0427f495c86d5b1a18 # v1.0.5
      - run: cargo xtask publish "$GITHUB_REF_NAME"
        env:
          CARGO_REGISTRY_TOKEN: ${{ steps.crates.outputs.token }}
          GH_TOKEN: ${{ github.token }}
