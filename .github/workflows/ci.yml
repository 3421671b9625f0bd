# Calls the tiers of `.ci/run`, which CONTRIBUTING.md describes. All checks live there, so that they also run locally.
name: CI

on:
  pull_request:
  push:
    branches: [main]
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      tier:
        description: The tier of .ci/run
        type: choice
        options: [quick, compat, gate, nightly, release, full]
        default: gate
  # For release.yml.
  workflow_call:
    inputs:
      tier:
        type: string
        required: true

permissions:
  contents: read

jobs:
  quick:
    name: quick, with the minimum Rust version
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal --component clippy,rustfmt
          RUSTUP_TOOLCHAIN=$version .ci/run quick

  tier:
    runs-on: ubuntu-latest
    timeout-minutes: 360
    # The tests install Debian packages, mount file systems and create namespaces.
    container:
      image: rust:1-bookworm
      # The kubelet's overlay mounts are in /tmp, which therefore must not be an overlay itself.
      options: --privileged --init --volume /tmp
    env:
      TIER: ${{ inputs.tier || github.event.schedule && 'nightly' || 'gate' }}
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade test builds an earlier commit, so it needs the full history.
          fetch-depth: 0
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: |
          git config --global --add safe.directory "$PWD"
          rustup component add clippy rustfmt
          # With cgroup v2, nested containers get controllers only if the top cgroup has no processes.
          mkdir /sys/fs/cgroup/init
          xargs -n 1 </sys/fs/cgroup/cgroup.procs >/sys/fs/cgroup/init/cgroup.procs
          .ci/run "$TIER"
      - if: env.TIER == 'release' || env.TIER == 'full'
        uses: actions/upload-artifact@v4
        with:
          name: release-linux
          path: target/release-artifacts
          if-no-files-found: error

  advisories:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories
