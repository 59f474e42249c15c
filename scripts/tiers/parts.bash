# shellcheck shell=bash
# For scripts/test: runs and times the parts of a tier, and builds what all of them test.
source scripts/checks/tools.bash

times=()
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
# Always the whole workspace: another choice of packages changes the features of their dependencies,
# and cargo compiles those again.
workspace=(--workspace --locked --config "target.'cfg(all())'.runner = ['$PWD/scripts/tiers/run-test']")

export HOLDFAST_MEMORY_DIR=/dev/shm
[[ $(df --output=avail /dev/shm 2>/dev/null | tail -1) -gt 1000000 ]] || HOLDFAST_MEMORY_DIR=${TMPDIR:-/tmp}

# part NAME COMMAND…
part() {
    local began=$SECONDS
    step "$@" </dev/null
    times+=("$(printf '%6d s  %s' $((SECONDS - began)) "$1")")
}

# Fails if the server or a test does not compile.
build() {
    part building cargo build "${workspace[@]}" --bins --tests
    export HOLDFAST_SERVER_BIN=$target/debug/holdfast-server
    [[ " ${failed[*]} " != *' building '* ]]
}

summarize() {
    printf '%s\n' '' "${times[@]}"
    conclude "$1, $SECONDS s"
}
