# shellcheck shell=bash disable=SC2154 # tools.bash has $cache.
# For the soak tier: compilers for other platforms, on x86-64 Debian.

# have_programs WHAT PROGRAM:PACKAGE…: installs those that are missing, or skips WHAT.
have_programs() {
    local pair missing=()
    for pair in "${@:2}"; do
        command -v "${pair%:*}" >/dev/null || missing+=("${pair#*:}")
    done
    ((${#missing[@]} == 0)) || apt_install "${missing[@]}" >/dev/null 2>&1 ||
        { skip "$1" "apt-get cannot install ${missing[*]} here"; return 1; }
}

# install_musl PLACE PROCESSOR: unpacks Debian's musl, and writes PLACE/gcc, which compiles for it.
# apt gets lists of its own, so that the machine gains no second architecture.
install_musl() (
    local -A architectures=([x86_64]=amd64 [aarch64]=arm64)
    local apt=(apt-get -q -o "Dir::State::Lists=$1/lists" -o "Dir::Cache=$1/lists"
        -o "APT::Architecture=${architectures[$2]}" -o "APT::Architectures=${architectures[$2]}")
    cd "$1" && mkdir -p lists/partial && "${apt[@]}" update && "${apt[@]}" download musl-dev &&
        dpkg-deb --extract musl-dev_*.deb . && rm -r lists musl-dev_*.deb || exit
    sed "s|/usr/|$1/usr/|g" "usr/lib/$2-linux-musl/musl-gcc.specs" >specs &&
        printf '#!/bin/sh\nexec %s-linux-gnu-gcc -specs "%s/specs" "$@"\n' "$2" "$1" >gcc &&
        chmod +x gcc
)

# have_target TARGET COMPILER: sets the array $cross to a prefix for commands that build for TARGET.
have_target() {
    # shellcheck disable=SC2034 # The callers use it.
    cross=(env "CC_${1//-/_}=$2")
    rustup target add "$1" || { skip "$1" "rustup cannot install it here"; return 1; }
}

# have_musl_target PROCESSOR: like have_target.
have_musl_target() {
    local name=$1-unknown-linux-musl musl=$cache/holdfast-musl-$1
    have_programs "$name" "$1-linux-gnu-gcc:gcc-${1/_/-}-linux-gnu" &&
        install_once "$name" "$musl" install_musl "$musl" "$1" &&
        have_target "$name" "$musl/gcc"
}
