# shellcheck shell=bash disable=SC2154 # parts.bash has the variables.
# The third tier of scripts/test. HOLDFAST_SOAK_MINUTES is the length of each torture and fuzz run, and
# scales the number of seeds.

soak_parts=(slow week mutants torture arq porcupine locks seeds data compat operator fuzz sanitizer packages dist tuned windows kubernetes reconnects engines large upgrades)
minutes=${HOLDFAST_SOAK_MINUTES:-10}
seed=${HOLDFAST_SOAK_SEED:-$((RANDOM * 32768 + RANDOM))}

soak_slow() {
    install_peers && build && build_release || return
    have_nextest || { skip "the slow tests" "cargo-nextest is missing; without it the second tier runs them"; return 0; }
    nextest default 1 "$slow_tests"
}

# A debug build would take hours for its millions of writes.
soak_week() {
    local -x HOLDFAST_SERVER_BIN=$target/quick/holdfast-server
    install_peers && cargo build --locked --profile quick -p holdfast --bin holdfast-server &&
        test_week && test_week --members 1 --maxmemory 1280 && test_week --members 0 || return
    [[ -n ${HOLDFAST_WEED_BIN:-} ]] || { skip "a quiet week on S3" "SeaweedFS is missing"; return 0; }
    test_week --s3 "$HOLDFAST_WEED_BIN"
}

soak_mutants() { scripts/mutants; }

soak_arq() {
    build && scripts/applications "$HOLDFAST_SERVER_BIN" 0 --only arq --single &&
        scripts/applications "$HOLDFAST_SERVER_BIN" 0 --only arq --follower
}

soak_torture() {
    scripts/torture --minutes "$minutes" --seed "$seed" --runs 2 &&
        scripts/torture --minutes "$minutes" --seed $((seed + 2)) --libraries --preferred-zone &&
        scripts/torture --minutes "$minutes" --seed "$seed" --calm --libraries --preferred-zone &&
        scripts/torture --minutes "$minutes" --seed "$seed" --calm --crowds &&
        scripts/torture --minutes 1 --seed "$seed" --calm --calibrate &&
        scripts/torture --minutes "$minutes" --seed "$seed" --runs 4 --nodes 3,5 &&
        scripts/torture --minutes "$minutes" --seed "$seed" --runs 4 --nodes 4,5 --groups 8
}

# export_histories DIR: leaves those of the demo and the torture in DIR. Fails if their own judges do.
export_histories() {
    local status=0
    scripts/demo failover --only holdfast --seed "$seed" --output "$1/demo" || status=1
    scripts/torture --minutes "$minutes" --seed "$seed" --runs 2 --nodes 3,5 --export "$1/torture" || status=1
    return $status
}

# porcupine_says STATUS HISTORY…: any other exit status fails, so a timeout or a missing file is no rejection.
porcupine_says() {
    "$target/porcupine" "${@:2}"
    local status=$?
    ((status == $1)) || { echo "porcupine exited with $status instead of $1" >&2; return 1; }
}

soak_porcupine() {
    local histories=$target/histories mutant status=0
    if ! command -v go >/dev/null; then
        skip Porcupine "go is missing"
        return
    fi
    rm -rf "$histories"
    go build -C tests/porcupine -o "$target/porcupine" . && mutant=$(scripts/mutants --build early-acknowledgement) || return
    export_histories "$histories/unbroken" || status=1
    porcupine_says 0 "$histories"/unbroken/{demo/holdfast/history.jsonl,torture/*.jsonl} || status=1
    echo "The next runs are those of a leader that answers before it commits. They must fail."
    HOLDFAST_SERVER_BIN=$mutant export_histories "$histories/mutant"
    porcupine_says 1 "$histories/mutant/demo/holdfast/history.jsonl" || status=1
    porcupine_says 1 "$histories"/mutant/torture/*.jsonl || status=1
    return $status
}

soak_locks() {
    scripts/torture locks --seconds $((minutes * 60)) --seed "$seed" &&
        scripts/torture locks --seconds $((minutes * 60)) --seed "$seed" --servers raft
}

# play COUNT TEST…
play() { HOLDFAST_SIM_FIRST_SEED=$seed HOLDFAST_SIM_SEEDS=$1 cargo test "${workspace[@]}" --quiet --lib -- "${@:2}"; }

soak_seeds() {
    play $((minutes * 200)) deposals &&
        play $((minutes * 20)) nodes::many_seeds one_group::many_seeds time::many_seeds weather::many_seeds
}

soak_operator() {
    build || return
    HOLDFAST_OPERATOR_SEED=$seed HOLDFAST_OPERATOR_SEEDS=$((minutes * 2)) HOLDFAST_TEST_TIMEOUT=$((minutes * 600)) \
        cargo_test --test cluster operator::
}

soak_data() {
    install_peers && build || return
    HOLDFAST_DIFFERENTIAL_SEED=$seed HOLDFAST_DIFFERENTIAL_SEEDS=$((minutes * 5)) HOLDFAST_TEST_TIMEOUT=$((minutes * 600)) \
        cargo_test --test cluster same_data::
}

soak_compat() { cargo build --locked --release -p holdfast --bin holdfast-server && scripts/compat && scripts/compat --cluster; }

soak_fuzz() {
    local file status=0
    if ! cargo +nightly fuzz --version >/dev/null 2>&1; then
        skip "fuzz targets" "they need a nightly toolchain and cargo-fuzz"
        return
    fi
    for file in fuzz/fuzz_targets/*.rs; do
        scripts/fuzz "$(basename "$file" .rs)" "$minutes" || status=1
    done
    return $status
}

# Runs the unit tests of the packages that have unsafe code under the address sanitizer, Lua's C code included.
# The sanitizer cannot see into mimalloc's heap, which only the tests of holdfast-alloc use.
soak_sanitizer() {
    local host
    host=$(rustc +nightly --print host-tuple 2>/dev/null) || { skip "the sanitizer" "it needs a nightly toolchain"; return 0; }
    have_programs "the sanitizer" clang:clang || return 0
    # With a target, macros and build scripts are compiled without the sanitizer. Frames are larger under it.
    CARGO_TARGET_DIR=$target/sanitizer RUSTFLAGS=-Zsanitizer=address RUST_MIN_STACK=$((64 << 20)) \
        CC=clang HOLDFAST_LUA_CFLAGS=-fsanitize=address with_output record_cargo_tests \
        cargo +nightly test "${cargo_options[@]}" --target "$host" --no-fail-fast --lib \
        -p holdfast-engine -p holdfast-alloc -p holdfast-os -p redlock-client
}

soak_packages() { cargo build "${workspace[@]}" --bins --tests && scripts/packages; }

# test_archive PROCESSOR ARCHIVE: tests the binaries that scripts/release has packed, under QEMU if they need it.
test_archive() {
    local place=$target/unpacked/$1 emulator=
    [[ $1 = "$(uname -m)" ]] || emulator=qemu-$1
    [[ -z $emulator ]] || have_programs "running on $1" "$emulator:qemu-user" || return 0
    mkdir -p "$place" &&
        tar --extract --strip-components 1 --directory "$place" --file "$2" &&
        printf '#!/bin/sh\nexec %s "%s" "$@"\n' "$emulator" "$place/bin/holdfast-server" >"$place/run-server" &&
        chmod +x "$place/run-server" || return
    local -x HOLDFAST_SERVER_BIN=$place/run-server
    step "holdfast-lock on $1" ${emulator:+"$emulator"} "$place/bin/holdfast-lock" --version
    step "transcripts on $1" named_tests --test=transcripts our_server_follows
    step "a follower's transcripts on $1" named_tests --test=transcripts a_follower_follows
    step "a failover on $1" named_tests --test=smoke failover::writes_outlive_their_leader
}

soak_dist() {
    local processor status=0
    build || return
    for processor in x86_64 aarch64; do
        have_musl_target "$processor" || continue
        "${cross[@]}" scripts/release "$processor-unknown-linux-musl" &&
            test_archive "$processor" "$target"/dist/holdfast-*-linux-"$processor".tar.gz || status=1
    done
    return $status
}

soak_tuned() {
    scripts/tune --check || { skip "the tuned build" "one of its tools is missing"; return 0; }
    build && HOLDFAST_REQUIRE_DEB=0 scripts/release --tuned &&
        test_archive "$(uname -m)" "$target"/dist/tuned/holdfast-*.tar.gz &&
        HOLDFAST_SERVER_BIN=$target/unpacked/$(uname -m)/bin/holdfast-server scripts/torture --minutes "$minutes" --seed "$seed" --libraries
}

soak_kubernetes() { tests/chart/run --controller && tests/chart/run --upgrades; }

soak_reconnects() {
    unshare --net true 2>/dev/null || { unsupported "clients of a dead machine" "network namespaces need root"; return 0; }
    have_programs "clients of a dead machine" nft:nftables ip:iproute2 redis-cli:redis-tools || return 0
    build && scripts/clients prepare && PYTHONPATH=tests python3 -B -u tests/clients/connect_recovery.py "$HOLDFAST_SERVER_BIN"
}

soak_engines() {
    have_programs "real engines" mmdebstrap:mmdebstrap mke2fs:e2fsprogs qemu-system-x86_64:qemu-system-x86 || return 0
    tests/packages/engines
}

soak_large() {
    build && HOLDFAST_TEST_TIMEOUT=1800 cargo_test --test cluster -- --ignored --test-threads 1 memory:: progress::
}

# The first three releases share no cluster with this one, so all members stop for the upgrade.
soak_upgrades() {
    local commits programs program status=0
    mapfile -t commits < <(grep -o -m 3 '^[0-9a-f]\{40\}' tests/releases/commits.txt)
    build && programs=$(scripts/previous-release "${commits[@]}") || return
    [[ -n $programs ]] || { unsupported "upgrades from the first releases" "this checkout lacks their commits"; return 0; }
    while read -r program; do
        HOLDFAST_OLDER_SERVER_BIN=$program cargo_test --test cluster -- --ignored upgraded_all_at_once </dev/null || status=1
    done <<<"$programs"
    return $status
}

soak() {
    local name
    (($#)) || set -- "${soak_parts[@]}"
    for name; do
        [[ " ${soak_parts[*]} " == *" $name "* ]] || { echo "test: no part $name; choose of ${soak_parts[*]}" >&2; exit 2; }
    done
    echo "HOLDFAST_SOAK_SEED=$seed repeats this run"
    for name; do step "$name" "soak_$name"; done
}
