# shellcheck shell=bash disable=SC2154 # parts.bash has the variables.
# The first tier of scripts/test. The second one runs every test that is not named here.

# A test program, and parts of the names of its tests.
quick_tests=(
    'tree generated:: imports:: tidy:: releases:: documents::every_'
    'transcripts our_server_follows a_follower_follows'
    'client no_acknowledged_write_is_lost_while_nodes_die_and_freeze'
    'cluster failover::writes_outlive_their_leader backups_of_format_1'
)
# Parts of the names of the unit tests that need Redis, or take long.
slow_units=(oracle_tests:: sim::)

# cargo has no limit for one test, so this one is for a whole program.
cargo_test() { HOLDFAST_TEST_TIMEOUT=180 cargo test "${workspace[@]}" --no-fail-fast "$@"; }

# named_tests OPTION NAME…: fails too if a name matches nothing, as after a test was renamed.
named_tests() {
    local all name
    all=$(cargo_test --quiet "$1" -- --list) || return
    for name in "${@:2}"; do
        [[ $all == *"$name"* ]] || { echo "scripts/tiers names $name, but $1 has no such test"; return 1; }
    done
    cargo_test "$1" -- "${@:2}"
}

quick() {
    local line words
    build || return
    for line in "${quick_tests[@]}"; do
        read -ra words <<<"$line"
        part "${words[0]}" named_tests "--test=${words[0]}" "${words[@]:1}"
    done
    part units cargo_test --lib -- "${slow_units[@]/#/--skip=}"
    HOLDFAST_SIM_SEEDS=4 part seeds named_tests --lib sim::nodes::many_seeds sim::nodes::deposals
}

# Prints the tests above as a filter of nextest.
quick_filter() {
    local line words
    for line in "${quick_tests[@]}"; do
        read -ra words <<<"$line"
        printf 'binary(=%s) & (%snone()) | ' "${words[0]}" "$(printf 'test(~%s) | ' "${words[@]:1}")"
    done
    printf 'kind(lib)%s' "$(printf ' - test(~%s)' "${slow_units[@]}")"
}
