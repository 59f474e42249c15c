# shellcheck shell=bash disable=SC2154 # tools.bash has $cache.
# For the soak tier: compilers for other platforms, on x86-64 Debian. Rust's standard library comes from
# rustup. Where rustup cannot download, it is compiled from conda-forge's copy of its source.

rust_version() { rustc --version | cut -d ' ' -f 2; }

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

# install_runtime RUST TARGET COMPILER: adds what rustup ships beside the standard library, and cargo
# does not build: the start-up code, and for musl the C library and the unwinder.
install_runtime() (
    local source=$1/lib/rustlib/src/rust lib=$1/lib/rustlib/$2/lib name
    local unwinder=$source/src/llvm-project/libunwind
    mkdir -p "$lib/self-contained" && cd "$lib/self-contained" || exit
    if [[ $2 = *windows* ]]; then
        for name in rsbegin rsend; do
            RUSTC_BOOTSTRAP=1 "$1/bin/rustc" --target "$2" --emit "obj=$lib/$name.o" "$source/library/rtstartup/$name.rs" || exit
        done
        exit
    fi
    "$3" -c -O2 -fPIC -funwind-tables -fno-exceptions -fno-rtti -DNDEBUG -D_LIBUNWIND_IS_NATIVE_ONLY \
        -I "$unwinder/include" "$unwinder"/src/{libunwind.cpp,UnwindLevel1*.c,*.S} &&
        ar rcs libunwind.a libunwind.o Unwind*.o &&
        cp "${3%/*}"/usr/lib/*-musl/{*.o,libc.a} . || exit
    for name in crt{begin,end}{,S}.o; do cp "$("$3" "-print-file-name=$name")" . || exit; done
)

install_rust_source() {
    rm -rf "$1"
    micromamba create -y -q -p "$1" -c conda-forge --no-deps {rust,rust-src,rust-std-x86_64-unknown-linux-gnu}="$(rust_version)"
}

# have_target TARGET COMPILER: sets the array $cross to a prefix for commands that build for TARGET.
have_target() {
    local toolchain rust variable=${1//-/_}
    cross=(env "CC_$variable=$2")
    for toolchain in "$(rustup show active-toolchain | cut -d ' ' -f 1)" "$(rust_version)"; do
        if RUSTUP_AUTO_INSTALL=0 rustup target list --installed --toolchain "$toolchain" 2>/dev/null | grep -qx "$1"; then
            cross+=("RUSTUP_TOOLCHAIN=$toolchain")
            return
        fi
    done
    rust=$cache/holdfast-rust-$(rust_version)
    [[ ! -e $rust/installed ]] && timeout 120 rustup target add "$1" >/dev/null 2>&1 && return
    install_once "$1" "$rust" install_rust_source "$rust" &&
        install_once "$1" "$rust/lib/rustlib/$1" install_runtime "$rust" "$1" "$2" || return
    cross+=("PATH=$rust/bin:$PATH" RUSTC_BOOTSTRAP=1 CARGO_UNSTABLE_BUILD_STD=std)
}

# have_musl_target PROCESSOR: like have_target.
have_musl_target() {
    local name=$1-unknown-linux-musl musl=$cache/holdfast-musl-$1
    have_programs "$name" "$1-linux-gnu-g++:g++-${1/_/-}-linux-gnu" &&
        install_once "$name" "$musl" install_musl "$musl" "$1" &&
        have_target "$name" "$musl/gcc"
}
