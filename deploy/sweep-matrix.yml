# A sweep in twenty CI jobs, and one job that merges their reports. docs/testing/simulator.md says how it works.
name: sweep
on:
  schedule:
    - cron: "0 2 * * *"
  workflow_dispatch:
jobs:
  shard:
    runs-on: ubuntu-latest
    strategy:
      fail-fast: false
      matrix:
        index: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19]
    steps:
      - uses: actions/checkout@v4
      - run: cargo build --release -p sim
      # Uses seeds that no earlier night has tested. Exit code 3 means that the time limit was reached, which is not a
      # failure.
      - run: |
          first=$((GITHUB_RUN_NUMBER * 10000000))
          target/release/sim --seeds "$first..$((first + 10000000))" --shard "${{ matrix.index }}/20" \
            --for 1h --out failing --json > "report-${{ matrix.index }}.json" || [ $? -eq 3 ]
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: shard-${{ matrix.index }}
          path: |
            report-*.json
            failing/
  merge:
    needs: shard
    if: always()
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - run: cargo build --release -p sim
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
      - run: target/release/sim merge report-*.json
