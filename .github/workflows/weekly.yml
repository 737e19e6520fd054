name: Weekly

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  search:
    runs-on: ubuntu-24.04
    timeout-minutes: 330
    strategy:
      fail-fast: false
      matrix:
        environment: [seeds, opponent, properties]
    steps:
      - uses: actions/checkout@v5
      - run: make venv
      - run: FIRST_SEED=$(date +%s) .venv/bin/tox run -e ${{ matrix.environment }}

  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
      - run: pipx run pip-audit --no-deps --disable-pip --requirement constraints.txt
