# shellcheck shell=bash
# For scripts/previous-release and scripts/mutants, which build other sources in a target directory of their own.

# copy_dependencies FROM TO: starts the new target directory TO with the dependencies that FROM has compiled.
copy_dependencies() {
    [[ ! -d $2 && -d $1/debug/build ]] || return 0
    mkdir -p "$2/debug"
    # A build in FROM may change files meanwhile. Cargo compiles again whatever is missing in the copy.
    tar --create --directory "$1/debug" --exclude '*holdfast*' --exclude '*.o' --format posix build |
        tar --extract --directory "$2/debug" || true
}
