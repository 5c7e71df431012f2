# Runs `./tests/run` and each group of CI as a job of its own. actionlint checks this file; it has not run on a forge.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  # Advisories appear without any change of ours.
  schedule:
    - cron: '17 4 * * 1'
  workflow_dispatch:
    inputs:
      groups:
        description: Groups to run; `tests/group --help` lists them
        default: ci advisories

permissions:
  contents: read

env:
  # Warnings fail the group `lints`, and each new compiler brings some.
  RUSTUP_TOOLCHAIN: 1.100.1

defaults:
  run:
    shell: bash

jobs:
  readme:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: cargo build --locked && target/debug/quoratectl dev demo
      - run: ./tests/run

  list:
    runs-on: ubuntu-24.04
    outputs:
      groups: ${{ steps.list.outputs.groups }}
    steps:
      - uses: actions/checkout@v5
      - id: list
        env:
          NAMES: ${{ inputs.groups || 'ci advisories' }}
        run: xargs tests/group --list <<<"$NAMES" | jq -Rnr '"groups=\([inputs])"' >>"$GITHUB_OUTPUT"

  # `lints` and `advisories` call cargo deny.
  group:
    needs: list
    name: ${{ matrix.group }}
    strategy:
      fail-fast: false
      matrix:
        group: ${{ fromJSON(needs.list.outputs.groups) }}
    runs-on: ubuntu-24.04
    # The labs need root on Debian, with cgroups and loop devices. Use only runners that are thrown away after a job.
    container:
      image: rust:1.100.1-bookworm
      options: --init --privileged --cgroupns=host
      # Overlays cannot lie on the container's own overlay.
      volumes: ['/dev:/dev', '/tmp']
    env:
      GROUP: ${{ matrix.group }}
      NEEDS_RELEASES: ${{ contains(fromJSON('["processes", "processes-long", "lab", "crowds", "nfs-releases", "mirror-power-cuts", "machines-update", "machines-upgrade"]'), matrix.group) }}
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory "$PWD"
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: rustup component add clippy rustfmt
      - run: tests/setup --long
      - if: env.NEEDS_RELEASES == 'true'
        uses: actions/cache@v4
        with:
          path: target/released
          key: releases-${{ hashFiles('tests/releases/*') }}
      - if: env.NEEDS_RELEASES == 'true'
        run: tests/releases/make
      - run: tests/group "$GROUP"
