name: Test

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  # A change gets the tests of .ci/run. A scheduled or manual run adds a job for each long stage.
  plan:
    runs-on: ubuntu-24.04
    outputs:
      stages: ${{ steps.list.outputs.stages }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        run: |
          stages=default
          case $GITHUB_EVENT_NAME in
            schedule | workflow_dispatch) stages+=" $(scripts/test.sh list)" ;;
          esac
          echo "stages=$(jq -Rc 'split(" ")' <<<"$stages")" >>"$GITHUB_OUTPUT"

  test:
    needs: plan
    name: ${{ matrix.stage }}
    strategy:
      fail-fast: false
      matrix:
        stage: ${{ fromJSON(needs.plan.outputs.stages) }}
    runs-on: ubuntu-24.04
    # The long forms of `install` and `fresh` each build the workspace several times.
    timeout-minutes: ${{ matrix.stage == 'default' && 120 || 300 }}
    # Several stages are skipped without root on Debian 12, namespaces and loop devices, or if the
    # cache or a temporary directory is on overlayfs.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --ulimit nofile=65536
      volumes:
        - cache:/cache
        - tmp:/tmp
        - var-tmp:/var/tmp
        - /dev:/dev
    env:
      FENCEPOST_CACHE: /cache
      STAGE: ${{ matrix.stage }}
    steps:
      - uses: actions/checkout@v5
        with:
          # Stage `upgrade` builds earlier releases from the history.
          fetch-depth: 0
          persist-credentials: false
      # The checkout belongs to the runner's user.
      - run: git config --system --add safe.directory '*'
      - if: matrix.stage == 'default'
        run: .ci/run
      - if: matrix.stage != 'default'
        run: scripts/test.sh full --long "$STAGE"

  # The tests that need only Cargo, and the broker without PostgreSQL and S3.
  other-platforms:
    name: ${{ matrix.runner }}
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-15, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup default 1.95
      - run: cargo check --locked -p gateway --no-default-features
      - run: cargo test --locked --workspace --no-fail-fast
      # The tests of the stages `seeds` and `bench`.
      - run: >
          cargo test --locked --workspace --test whitebox --
          --ignored two_are_deterministic work_moves_only reuse_acknowledged
      - run: cargo test --locked --workspace --bin bench

  # A new advisory needs no change of the code, so it must not fail a pull request.
  advisories:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup default 1.95
      - run: cargo install --locked cargo-audit@0.22.1
      - run: cargo audit
