# The checks live in scripts, so that they run the same way on any machine.
name: CI

on:
  push:
  pull_request:
  merge_group:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  short:
    if: github.event_name == 'push'
    runs-on: ubuntu-latest
    timeout-minutes: 40
    steps:
      - &checkout
        uses: actions/checkout@v5
        with:
          fetch-depth: 0 # apidiff needs the last release
          persist-credentials: false
      - &go
        uses: actions/setup-go@v6
        with:
          go-version: 1.26.x
          cache-dependency-path: "**/go.sum"
      - run: .ci/lint
      - run: ./test -short

  gate:
    if: github.event_name == 'pull_request' || github.event_name == 'merge_group'
    runs-on: ubuntu-latest
    timeout-minutes: 90
    steps:
      - *checkout
      - *go
      - &java
        uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: "17"
          cache: maven
      - run: .ci/run

  groups:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 5
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - *checkout
      - id: list
        run: echo "names=$(.ci/nightly -list | jq -Rnc '[inputs]')" >>"$GITHUB_OUTPUT"

  nightly:
    needs: groups
    runs-on: ubuntu-latest
    timeout-minutes: 150 # a group takes up to an hour on a fast processor, and twice as long on a slow one
    strategy:
      fail-fast: false
      matrix:
        group: ${{ fromJSON(needs.groups.outputs.names) }}
    steps:
      - *checkout
      - *go
      - *java
      - if: matrix.group == 'mysql'
        uses: mamba-org/setup-micromamba@v2
      - run: .ci/nightly ${{ matrix.group }}
