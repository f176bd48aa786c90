name: Nightly

on:
  schedule:
    - cron: "23 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  full-tier:
    runs-on: ubuntu-24.04
    # The set-up of the repeats builds several peers.
    timeout-minutes: 240
    container:
      image: node:22-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0
          persist-credentials: false
      # The checkout belongs to the runner's user, and the tests run git as root.
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE" && git config --system --add safe.directory "$GITHUB_WORKSPACE/.git"
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with:
          go-version: "1.26"
          cache: false
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          init-shell: none
      - run: npm run test:full
      - run: npm run test:changed -- --since "$(git rev-list -1 --first-parent --before='25 hours ago' HEAD)"
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        if: failure()
        with:
          name: test-logs
          path: dist/test-logs

  simulation:
    name: Fresh seeds of the simulated mesh
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: npm ci
      # A process grows by about 40 MB with each seed.
      - run: seq 50 | xargs -P 3 -I {} npm run simulate -- --count 40

  lua-interpreter:
    name: The committed Lua interpreter matches its sources
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    container: debian:12
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: apt-get update && apt-get install -y --no-install-recommends clang-14 lld-14 wasi-libc libclang-rt-14-dev-wasm32 patch curl
      - working-directory: agent/plugin/lua/interpreter
        run: |
          cp interpreter.json "$RUNNER_TEMP/committed.json"
          bash build.sh
          cmp interpreter.json "$RUNNER_TEMP/committed.json"
