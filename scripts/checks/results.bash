# shellcheck shell=bash
# Counts what has passed, failed and been skipped. Each result is a line `OUTCOME NAME` in the file
# $HOLDFAST_RESULTS, which a script shares with the scripts that it calls.

own_results=
if [[ -z ${HOLDFAST_RESULTS:-} ]]; then
    own_results=$(mktemp)
    export HOLDFAST_RESULTS=$own_results
    trap 'rm -f "$own_results"' EXIT
fi

count_results() { wc -l <"$HOLDFAST_RESULTS"; }
results_after() { tail -n "+$(($1 + 1))" "$HOLDFAST_RESULTS"; }
results_of_callers=$(count_results)

record() { echo "$1 $2" >>"$HOLDFAST_RESULTS"; }

# unsupported NAME REASON: skips what no installation would make possible here. See `conclude` for CI.
unsupported() { record skipped "$1: $2"; }

# skip NAME REASON: skips what lacks a tool. HOLDFAST_REQUIRE_TOOLS=1 makes that a failure.
skip() {
    if [[ ${HOLDFAST_REQUIRE_TOOLS:-0} = 1 ]]; then
        record failed "$1: $2 (HOLDFAST_REQUIRE_TOOLS is set)"
    else
        record skipped "$1: $2"
    fi
}

# attempt NAME COMMAND…: if the command fails without recording a failure, records NAME as one.
attempt() {
    local earlier_results
    earlier_results=$(count_results)
    "${@:2}" && return
    grep -q '^failed ' <<<"$(results_after "$earlier_results")" || record failed "$1"
    return 1
}

# step NAME COMMAND…: counts the command as one test, unless it records results of its own.
step() {
    local earlier_results step_began=$SECONDS
    earlier_results=$(count_results)
    echo "== $1"
    attempt "$@"
    echo "$((SECONDS - step_began)) $1" >>"${HOLDFAST_TEST_TIMES:-/dev/null}"
    (($(count_results) > earlier_results)) || record passed "$1"
}

# with_output READER COMMAND…: runs the command, and then READER with a copy of its output as input.
with_output() {
    local copy status
    copy=$(mktemp)
    "${@:2}" 2>&1 | tee "$copy"
    status=${PIPESTATUS[0]}
    "$1" <"$copy" || status=1
    rm -f "$copy"
    return "$status"
}

record_cargo_tests() { awk -f scripts/checks/libtest.awk >>"$HOLDFAST_RESULTS"; }

# with_report FILE COMMAND…: runs tests that write the JUnit report FILE, and records each of them.
with_report() {
    local status results outcome test_name reason
    rm -f "$1"
    "${@:2}"
    status=$?
    results=$(python3 scripts/checks/junit.py "$1") || return
    while IFS=$'\t' read -r outcome test_name reason; do
        case $outcome in
        skip | unsupported) "$outcome" "$test_name" "$reason" ;;
        *) record "$outcome" "$test_name" ;;
        esac
    done <<<"$results"
    return $status
}

# Turns each skip into a failure, unless scripts/checks/allowed-skips.txt has all its reasons.
refuse_other_skips() {
    awk 'NR == FNR { if (!/^(#|$)/) allowed[$0]; next }
        function is_allowed(reason, text) { for (text in allowed) if (index(reason, text)) return 1 }
        /^skipped / {
            count = split($0, reasons, " \\| ")
            while (count && is_allowed(reasons[count])) count--
            if (count) $0 = "failed " substr($0, 9) " (scripts/checks/allowed-skips.txt does not allow this skip)"
        }
        { print }' scripts/checks/allowed-skips.txt -
}

# Names what was skipped or has failed, and prints the counts. Fails if anything has failed.
conclude() {
    local results
    results=$(results_after "$results_of_callers")
    [[ ${HOLDFAST_REQUIRE_TOOLS:-0} != 1 ]] || results=$(refuse_other_skips <<<"$results")
    [[ -z $own_results ]] || rm -f "$own_results"
    sed -n 's/^skipped /SKIPPED /p' <<<"$results"
    sed -n 's/^failed /FAILED /p' <<<"$results"
    awk '{ count[$1]++ }
        END {
            printf "%d passed, %d failed, %d skipped\n", count["passed"], count["failed"], count["skipped"]
            exit (count["failed"] > 0)
        }' <<<"$results"
}
