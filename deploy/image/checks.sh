# Sourced by the scripts that test the image and the chart.

step() { echo "== $1 (at $SECONDS s)"; }

fail() {
    echo "$1" >&2
    exit 1
}

# Usage: prints TEXT COMMAND...    The command succeeds, and its output contains the text.
prints() {
    local output
    output=$("${@:2}" 2>&1) && [[ $output == *"$1"* ]] || fail "${*:2}: expected success and '$1', got: $output"
}

# Usage: refuses TEXT COMMAND...    The command fails, and its output contains the text.
refuses() {
    local output
    ! output=$("${@:2}" 2>&1) && [[ $output == *"$1"* ]] || fail "${*:2}: expected failure and '$1', got: $output"
}

# Usage: eventually COMMAND...
eventually() {
    local end=$((SECONDS + 180)) output
    until output=$("$@" 2>&1); do
        [ $SECONDS -lt $end ] || fail "not in time: $*: $output"
        sleep 1
    done
}
