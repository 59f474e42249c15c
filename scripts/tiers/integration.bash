# shellcheck shell=bash disable=SC2154 # parts.bash has the variables.
# The second tier of scripts/test. What cannot be installed is reported as skipped.

# Installs Debian's packages without starting their services, which would take ports such as 6379.
apt_install() (
    [[ $(id -u) = 0 ]] && command -v apt-get || exit
    policy=/usr/sbin/policy-rc.d
    if [[ ! -e $policy ]]; then
        trap 'rm -f "$policy"' EXIT
        printf '#!/bin/sh\nexit 101\n' >"$policy" && chmod +x "$policy"
    fi
    apt-get -q update && DEBIAN_FRONTEND=noninteractive apt-get -q install -y --no-install-recommends "$@"
)

# from_conda FOLDER PACKAGE PROGRAM: installs once into the user's cache, and sets $program.
from_conda() {
    program=$cache/holdfast-$1/bin/$3
    [[ -x $program ]] || micromamba create -y -q -p "$cache/holdfast-$1" -c conda-forge "$2" ||
        { skip "$2" "micromamba is missing, or cannot install it"; return 1; }
}

install_peers() {
    local pair missing=() release program
    for pair in redis-server:redis-server redis-cli:redis-tools nutcracker:nutcracker haproxy:haproxy \
        ip:iproute2 nft:nftables chromium:chromium strace:strace openssl:openssl busybox:busybox \
        mkfs.btrfs:btrfs-progs; do
        command -v "${pair%:*}" >/dev/null || missing+=("${pair#*:}")
    done
    have_yaml "the YAML files in server/packaging"
    if ((${#missing[@]})); then
        echo "installing ${missing[*]}"
        apt_install "${missing[@]}" || skip "${missing[*]}" "apt-get cannot install them here"
    fi
    if [[ -z ${HOLDFAST_OTHER_RELEASES:-} ]]; then
        for release in redis-server=6.2 redis-server=8.8 valkey-server=9.1; do
            from_conda "${release/=/-}" "$release" "${release%=*}" && export HOLDFAST_OTHER_RELEASES+=:$program
        done
    fi
    if ! command -v valkey-server >/dev/null && from_conda valkey-server-9.1 valkey-server=9.1 valkey-server; then
        # Only this program: its folder also has a redis-server, which must not pass for the oracle.
        mkdir -p "$target/peers" && ln -sf "$program" "$target/peers/" && PATH=$PATH:$target/peers
    fi
    if [[ -z ${HOLDFAST_WEED_BIN:-} ]] && from_conda seaweedfs seaweedfs=4.18 weed; then
        export HOLDFAST_WEED_BIN=$program
    fi
    scripts/applications prepare --outages || skip "the libraries of the torture" "pip cannot install them here"
    if ! have_nextest && from_conda nextest 'cargo-nextest>=0.9.132' cargo-nextest; then
        PATH=$PATH:${program%/*}
    fi
}

have_nextest() { cargo nextest --version >/dev/null 2>&1; }

# `scripts/test soak slow` runs these: the longest sweeps, and most tests of several groups. A quick one of each subject stays.
slow_tests='binary(=cluster) & not test(/::(a_lock_whose_release|impossible_merges|every_group_follows|writes_and_messages_come|the_last_node_serves|a_group_that_is_down)/)
& test(/^groups::(faults|programs|relocation|outsider|recovery|leases)::|::several_groups_evict$|::members_of_eight_groups_|^backup::shares::no_process_/)
| binary(=tree) & test(=documents::procedures_for_several_groups_work)
| test(/^sim::nodes::((weather::)?many_seeds|a_seed_replays|backup::every_moment_is_whole)$/)
| test(/^storage::.*::(reads_see_whole_data_while|a_reused_segment_brings|a_snapshot_is_received_in_steps)/)
| test(/^cluster::transactions_are_serializable|^memory::memory_goes_back|::redundancy_returns_after_any_harm/)
| test(/::records_give_equal_data_whatever|^oracle::sets::random_commands_agree$|^log::tests::every_cut_zero_and_flip/)'

# nextest PROFILE TESTS_PER_CORE [FILTER]: runs a profile of .config/nextest.toml, by default without the slow tests.
# Leaves out the first tier, and what scripts/languages runs.
nextest() {
    local report=target/nextest/$1/junit.xml status
    with_report "$report" cargo nextest run "${workspace[@]}" --tests --cargo-quiet --profile "$1" \
        --test-threads $(($2 * $(nproc))) \
        --filterset "(${3:-not ($slow_tests)}) & not ($(quick_filter) | binary(=client) & test(~languages::))"
    status=$?
    sed -n 's/.*<testcase name="\([^"]*\)".* time="\([^"]*\)".*/\2 \1/p' "$report" >>"${HOLDFAST_TEST_TIMES:-/dev/null}"
    return $status
}

# Clusters mix this build with the last release.
build_release() {
    local server
    server=$(scripts/previous-release) || return
    [[ -z $server ]] || export HOLDFAST_PREVIOUS_SERVER_BIN=$server
}

# Later parts report what has failed.
prepare_release() {
    renice -n 10 "$BASHPID"
    scripts/previous-release
    return 0
}

# Uses the processor time that the tests leave. Later parts report what has failed.
prepare_clients() {
    renice -n 19 "$BASHPID"
    unset HOLDFAST_RESULTS
    scripts/languages prepare
    scripts/clients prepare
    return 0
}

record_go_tests() { sed -n 's/^--- PASS:/passed/p; s/^--- FAIL:/failed/p; s/^--- SKIP:/skipped/p' >>"$HOLDFAST_RESULTS"; }

record_python_units() {
    sed -nE 's/(.*) \.\.\. ok$/passed \1/p; s/^ok$/passed/p; s/^(FAIL|ERROR):/failed/p; s/(.*) \.\.\. skipped/skipped \1:/p' >>"$HOLDFAST_RESULTS"
}

python_units() { PYTHONPATH=benches:tests with_output record_python_units python3 -B -m unittest discover --verbose --buffer "$@"; }

# The judge of `scripts/demo failover`, and the model for Porcupine. Neither starts a server.
test_judges() {
    python_units -s benches/failover/tests || return
    if go mod download -C tests/porcupine 2>/dev/null; then
        with_output record_go_tests go test -C tests/porcupine -v .
    else
        skip "the model for Porcupine" "go is missing, or cannot fetch the module"
    fi
}

# test_week OPTION…: ages the recommended cluster by lone writes.
test_week() {
    unshare --map-root-user --net true 2>/dev/null || { unsupported "a quiet week" "it needs a network namespace"; return 0; }
    command -v haproxy >/dev/null && [[ -e .peers/applications/node/installed ]] ||
        { skip "a quiet week" "HAProxy or BullMQ is missing"; return 0; }
    PYTHONPATH=tests python3 -B tests/week/main.py "$HOLDFAST_SERVER_BIN" "$@" && record passed "a quiet week $*"
}

test_libraries() {
    # One core is left to the clusters of the clients.
    CARGO_BUILD_JOBS=1 TMPDIR=$HOLDFAST_MEMORY_DIR part "Python and Node.js" scripts/languages
    part judges test_judges
}

test_clients() { part clients scripts/clients; }

integration() {
    local clients release
    compile_once
    part installing install_peers
    part "benchmark suites" python_units -s benches/suites/tests -t benches
    build_only --bins --tests --example demo || return
    export HOLDFAST_DEMO_BIN=$target/debug/examples/demo
    part "documentation tests" cargo_test --doc
    if have_nextest; then
        CARGO_BUILD_JOBS=1 prepare_clients >/dev/null 2>&1 </dev/null &
        clients=$!
        prepare_release >/dev/null 2>&1 </dev/null &
        release=$!
        # Tests of processes mostly wait, and simulations never do.
        part "single servers" nextest servers 2
        part simulation nextest simulation 1
        part "preparing the last release" wait "$release"
        part "the last release" build_release
        part clusters nextest clusters 2
        part "preparing clients" wait "$clients"
    else
        part "the last release" build_release
        HOLDFAST_TEST_TIMEOUT=1800 part "all tests of cargo" cargo_test --tests -- --skip languages::
    fi
    part "a quiet week" test_week --maxmemory 16 --writes 6000 --raft-snapshot-log-size 1mb
    # Each runs one test at a time, which mostly waits.
    side_by_side test_libraries test_clients
}
