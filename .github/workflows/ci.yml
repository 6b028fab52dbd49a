name: CI

on:
  pull_request:
  push:
    branches: [main]
  # Advisories appear without a commit.
  schedule:
    - cron: "17 4 * * 1"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  tests:
    if: github.event_name != 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          # Tests build the released commits.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
      # The system tier needs Debian, root and control groups, so it runs in a privileged container.
      - name: Lints, the quick tier and the system tier
        run: |
          docker run --rm --init --privileged --volume "$PWD:/checkout" --volume /tmp --workdir /checkout \
            --volume "$(command -v micromamba):/usr/local/bin/micromamba:ro" rust:1.100-bookworm \
            sh -ec 'chown -R root: . && rustup component add clippy rustfmt && .ci/run'

  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check licenses sources advisories
