# shellcheck shell=bash
# For scripts/test: runs the parts of a tier, shows their progress, and builds what all of them test.
source scripts/checks/tools.bash

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
cargo_options=(--locked --config "target.'cfg(all())'.runner = ['$PWD/scripts/tiers/run-test']")
# Another choice of packages changes the features of their dependencies, and cargo compiles those again.
workspace=(--workspace "${cargo_options[@]}")

export HOLDFAST_MEMORY_DIR=/dev/shm
[[ $(df --output=avail /dev/shm 2>/dev/null | tail -1) -gt 1000000 ]] || HOLDFAST_MEMORY_DIR=${TMPDIR:-/tmp}

export RUSTC_WRAPPER=${RUSTC_WRAPPER:-$PWD/scripts/tiers/compile}

# What cargo and nextest print for each crate and for each test that passes.
progress_lines='^ +(Downloaded|Compiling|PASS) |^test .* \.\.\. ok$'

# show_progress NAME LOG: until LOG is gone, rewrites one line on a terminal, or else adds one each minute.
show_progress() {
    local began=$SECONDS due=$((SECONDS + 60)) latest line
    while sleep 0.5 && [[ -e $2 ]] && kill -0 $$; do
        [[ -t 1 ]] || ((SECONDS >= due)) || continue
        due=$((SECONDS + 60))
        latest=$(grep -aE "$progress_lines|^== " "$2" | awk '{ $1 = $1; last = $0 } END { if (NR) print "[" NR "] " last }')
        printf -v line '%5d s  %s %s' $((SECONDS - began)) "$1" "$latest"
        if [[ -t 1 ]]; then printf '%.79s\033[K\r' "$line"; else echo "$line"; fi
    done 2>/dev/null
    [[ ! -t 1 ]] || printf '\033[K'
}

# part NAME COMMAND…: shows the command's progress, and its output only if it fails.
part() {
    local began=$SECONDS log=$target/test-logs/${1// /-}.log progress verdict=ok
    # CI creates this file when a check beside the tests has failed.
    [[ ! -e ${HOLDFAST_STOP_FILE:-} ]] || exit 1
    mkdir -p "${log%/*}" && : >"$log.running"
    show_progress "$1" "$log.running" &
    progress=$!
    CARGO_TERM_COLOR=never attempt "$@" </dev/null >>"$log.running" 2>&1 || verdict=FAILED
    mv "$log.running" "$log"
    wait "$progress"
    [[ $verdict = ok ]] || grep -avE "$progress_lines" "$log"
    printf '%5d s  %s: %s\n' $((SECONDS - began)) "$1" "$verdict" | tee -a "${HOLDFAST_PART_TIMES:-/dev/null}"
    [[ $verdict = ok ]]
}

# side_by_side FUNCTION FUNCTION: runs two series of parts at once.
side_by_side() {
    local results_of_first first
    # A step finds its results by their position in the file, so the two cannot share one.
    results_of_first=$(mktemp)
    HOLDFAST_RESULTS=$results_of_first attempt "$1" "$1" &
    first=$!
    "$2"
    wait "$first"
    cat "$results_of_first" >>"$HOLDFAST_RESULTS"
    rm "$results_of_first"
}

# Chooses few large units, which make a first build cheaper and a build after an edit dearer.
compile_once() {
    [[ ${CARGO_INCREMENTAL:-0} = 1 ]] ||
        export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_CODEGEN_UNITS=${CARGO_PROFILE_DEV_CODEGEN_UNITS:-2}
}

# build_only TARGET…: one of them must be a test, or else dependencies get other features.
build_only() {
    export HOLDFAST_SERVER_BIN=$target/debug/holdfast-server
    part building cargo build "${workspace[@]}" "$@"
}

build() { build_only --bins --tests; }

cargo_test() { with_output record_cargo_tests cargo test "${workspace[@]}" --no-fail-fast "$@"; }
