# shellcheck shell=bash disable=SC2154 # parts.bash has the variables.
# The first tier of scripts/test. It compiles only the programs named here, and the second tier runs
# every test that is not named here. These tests must need nothing but Rust and a C compiler.

# A subject, and after the bar a test program with parts of the names of its tests.
quick_tests=(
    'every command, by transcripts on a server and at a follower|transcripts our_server_follows a_follower_follows'
    'a failover, RedLock and released backups, on real processes|smoke failover:: redlock:: backups::'
    'the stored data of every release|tree releases::'
)

# A subject, and after the bar the package whose unit tests run.
quick_units=(
    'the engine|holdfast-engine'
    'the commands|holdfast-commands'
    'the parser|holdfast-resp'
    'the Raft log and transport|holdfast-raft'
    'the lock client|redlock-client'
)

# Parts of the names of those unit tests that need Redis or take long. Later tiers run them.
later_units=(oracle records_give_equal_data_whatever every_cut_zero_and_flip)

# With holdfast-tests and these features, all dependencies are those that were compiled for the workspace.
unit_packages=(--package=holdfast-tests "${quick_units[@]/#*|/--package=}"
    '--features=holdfast-raft/simulation,redlock-client/blocking,redlock-client/cli,redlock-client/metrics')

# named_tests OPTION NAME…: fails too if a name matches nothing, as after a test was renamed.
named_tests() {
    local all name
    all=$(cargo test "${workspace[@]}" --quiet "$1" -- --list) || return
    for name in "${@:2}"; do
        [[ $all == *"$name"* ]] || { echo "scripts/tiers names $name, but $1 has no such test"; return 1; }
    done
    # cargo has no limit for one test, so this one is for the whole program.
    HOLDFAST_TEST_TIMEOUT=180 cargo_test "$1" -- "${@:2}"
}

cargo_units() { cargo test "${unit_packages[@]}" "${cargo_options[@]}" --lib "$@"; }

unit_tests() {
    HOLDFAST_TEST_TIMEOUT=180 HOLDFAST_TEST_PACKAGE=$1 with_output record_cargo_tests cargo_units -- "${later_units[@]/#/--skip=}"
}

# subject TITLE PART COMMAND…: runs a part, and adds the number of its passed tests to $subjects.
subject() {
    local earlier_results
    earlier_results=$(count_results)
    part "${@:2}"
    subjects+=("$(results_after "$earlier_results" | grep -c '^passed')" "$1")
}

quick() {
    local line words subjects=() programs=("${quick_tests[@]#*|}")
    compile_once
    programs=("${programs[@]%% *}")
    build_only --bin holdfast-server --bin holdfast-lock "${programs[@]/#/--test=}" || return
    part "building unit tests" cargo_units --no-run || return
    for line in "${quick_tests[@]}"; do
        read -ra words <<<"${line#*|}"
        subject "${line%|*}" "${words[0]}" named_tests "--test=${words[0]}" "${words[@]:1}"
    done
    for line in "${quick_units[@]}"; do
        subject "unit tests of ${line%|*}" "${line#*|}" unit_tests "${line#*|}"
    done
    printf '\nPassed, by subject:\n'
    printf '%5d  %s\n' "${subjects[@]}"
    echo "'scripts/test integration' runs most of the rest: clusters under faults, simulations, and real clients."
}

# Prints the tests above, and those of scripts/check, as a filter of nextest.
quick_filter() {
    local line words
    for line in "${quick_tests[@]}" "tree ${text_tests[*]}"; do
        read -ra words <<<"${line#*|}"
        printf 'binary(=%s) & (%snone()) | ' "${words[0]}" "$(printf 'test(~%s) | ' "${words[@]:1}")"
    done
    printf 'kind(lib) & (%snone()) & not (%snone())' \
        "$(printf 'package(=%s) | ' "${quick_units[@]#*|}")" "$(printf 'test(~%s) | ' "${later_units[@]}")"
}

# These check the text of the repository. scripts/check runs them.
text_tests=(generated:: imports:: tidy:: documents::every_)

texts() {
    compile_once
    build_only --bin holdfast-server --bin holdfast-lock --test tree && part texts named_tests --test=tree "${text_tests[@]}"
}
