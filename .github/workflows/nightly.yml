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
    # The tier takes up to 100 minutes, and its set-up builds several peers first.
    timeout-minutes: 240
    container:
      image: node:22-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      # The checkout belongs to the runner's user, and the tests run git as root.
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE" && git config --system --add safe.directory "$GITHUB_WORKSPACE/.git"
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          cache: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: npm run test:full
      - uses: actions/upload-artifact@v5
        if: failure()
        with:
          name: test-logs
          path: dist/test-logs

  lua-interpreter:
    name: The committed Lua interpreter matches its sources
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    container: debian:12
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: apt-get update && apt-get install -y --no-install-recommends clang-14 lld-14 wasi-libc libclang-rt-14-dev-wasm32 patch curl
      - working-directory: agent/plugin/lua/interpreter
        run: |
          cp interpreter.json "$RUNNER_TEMP/committed.json"
          bash build.sh
          cmp interpreter.json "$RUNNER_TEMP/committed.json"
