# shellcheck shell=bash disable=SC2154 # parts.bash has the variables.
# The first tier of scripts/test. It compiles only the programs named here, and the second tier runs
# every test that is not named here. These tests must need nothing but Rust and a C compiler.

# A test program, and parts of the names of its tests.
quick_tests=(
    'transcripts our_server_follows a_follower_follows'
    'smoke failover:: redlock:: backups::'
    'tree releases:: generated:: imports:: tidy:: documents::every_'
)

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

quick() {
    local line words programs=("${quick_tests[@]%% *}")
    compile_once
    build_only --bin holdfast-server --bin holdfast-lock "${programs[@]/#/--test=}" || return
    for line in "${quick_tests[@]}"; do
        read -ra words <<<"$line"
        part "${words[0]}" named_tests "--test=${words[0]}" "${words[@]:1}"
    done
}

# Prints the tests above as a filter of nextest.
quick_filter() {
    local line words
    for line in "${quick_tests[@]}"; do
        read -ra words <<<"$line"
        printf 'binary(=%s) & (%snone()) | ' "${words[0]}" "$(printf 'test(~%s) | ' "${words[@]:1}")"
    done
    printf 'none()'
}
