# A sweep of a million fresh seeds on twenty runners. docs/testing/simulator.md says how it works.
name: Sweep

on:
  schedule:
    - cron: "43 3 * * *"
  workflow_dispatch:
    inputs:
      seeds:
        description: The seeds, as A..B. By default, a million that no earlier run has tested
      profile:
        description: The profile of the simulator
        default: mixed

permissions:
  contents: read

jobs:
  # All shards run one binary, because `sim merge` rejects the reports of different builds.
  build:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - run: cargo build --release --locked -p sim
      - uses: actions/upload-artifact@v4
        with:
          name: sim
          path: target/release/sim
          if-no-files-found: error
          overwrite: true

  shard:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 330
    strategy:
      fail-fast: false
      matrix:
        index: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19]
    env:
      SEEDS: ${{ inputs.seeds }}
      PROFILE: ${{ inputs.profile || 'mixed' }}
      INDEX: ${{ matrix.index }}
      SHARDS: ${{ strategy.job-total }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: sim
      # The time limit is below that of the job, so that a shard that is too slow still uploads what it has found.
      - run: |
          chmod +x sim
          first=$((GITHUB_RUN_NUMBER * 1000000))
          exec ./sim --seeds "${SEEDS:-$first..$((first + 1000000))}" --profile "$PROFILE" --shard "$INDEX/$SHARDS" \
            --for 5h --resume "reports/$INDEX.json" --out failing
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: shard-${{ matrix.index }}
          path: |
            reports/*.json
            failing/
          if-no-files-found: error
          overwrite: true

  # Fails if a seed has failed, and also if any seed has not run.
  verdict:
    needs: [build, shard]
    if: always() && needs.build.result == 'success'
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: sim
      - uses: actions/download-artifact@v4
        with:
          pattern: shard-*
          merge-multiple: true
      - run: |
          chmod +x sim
          code=0
          ./sim merge reports >merged.json 2>verdict.txt || code=$?
          cat verdict.txt
          sed 's/^/    /' verdict.txt >>"$GITHUB_STEP_SUMMARY"
          exit "$code"
      # Has everything that the replay commands in the verdict need.
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: sweep
          path: |
            sim
            merged.json
            verdict.txt
            failing/
          overwrite: true
