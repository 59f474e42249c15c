# shellcheck shell=bash disable=SC2154 # parts.bash and cross.bash have the variables.
# The part `windows` of the soak tier: builds redlock-client and its packages with MinGW, and runs their
# tests under Wine. The servers run on Linux, behind tests/wine/bridge.c.

windows_target=x86_64-pc-windows-gnu
mingw=x86_64-w64-mingw32-gcc
windows_work=$target/windows
windows_languages=$cache/holdfast-windows-languages

# All three workspaces get the same settings, so that they share their dependencies.
windows_cargo() {
    CARGO_TARGET_DIR=$windows_work CARGO_PROFILE_DEV_OPT_LEVEL=0 CARGO_PROFILE_DEV_DEBUG=false CARGO_PROFILE_DEV_LTO=off \
        CARGO_TARGET_X86_64_PC_WINDOWS_GNU_RUNNER='timeout 900 wine' \
        "${cross[@]}" cargo "$1" --locked --target "$windows_target" "${@:2}"
}

install_windows_languages() {
    rm -rf "$windows_languages"
    # pip judges requirements by the system that it runs on, so it would miss cffi and colorama.
    micromamba create -y -q -p "$windows_languages" --platform win-64 -c conda-forge python=3.15 nodejs=26 &&
        python3 -m pip -q install --target "$windows_languages/packages" --platform win_amd64 --python-version 3.15 \
            --only-binary :all: -r redlock-client/python/tests/requirements.txt cffi colorama &&
        npm install --silent --no-save --prefix "$windows_languages/packages" ioredis@6.2.0 @prometheus-io/client@0.16.1
}

# Puts stand-ins for the server $1 and for `kill` on the PATH of Wine.
prepare_wine() {
    local name
    export HOLDFAST_BRIDGES=$windows_work/bridges WINEPREFIX=$cache/holdfast-wine WINEDEBUG=-all
    # Without the overrides, Wine would offer to download Mono and Gecko.
    export WINEPATH="Z:$HOLDFAST_BRIDGES" WINEDLLOVERRIDES='mscoree,mshtml='
    export HOLDFAST_SERVER_BIN=Z:$HOLDFAST_BRIDGES/holdfast-server.exe
    rm -rf "$HOLDFAST_BRIDGES"
    mkdir -p "$HOLDFAST_BRIDGES/linux" && ln -s "$1" "$HOLDFAST_BRIDGES/linux/holdfast-server" || return
    for name in holdfast-server kill; do
        "$mingw" -Wall "-DNAME=\"$name\"" "-DSCRIPT=\"$PWD/tests/wine/bridge.bash\"" tests/wine/bridge.c \
            -o "$HOLDFAST_BRIDGES/$name.exe" -lws2_32 -lshlwapi || return
    done
    wine winecfg -v win10 || return
    local random=$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll
    [[ -e $random ]] || "$mingw" -Wall -shared tests/wine/random.c -o "$random"
}

# All sockets go through one process of Wine, where a burst in one test would starve the others.
windows_rust() { windows_cargo test --package redlock-client --features blocking --lib --test client --no-fail-fast -- --test-threads 1; }

# windows_package LANGUAGE LIBRARY PLACE: builds a binding, and puts it at PLACE in a copy of its package.
windows_package() {
    rm -rf "${windows_work:?}/redlock-client/$1"
    windows_cargo build --manifest-path "redlock-client/$1/Cargo.toml" &&
        git ls-files -z "redlock-client/$1" | xargs -0 cp --parents --target-directory "$windows_work" &&
        cp "$windows_work/$windows_target/debug/$2.dll" "$windows_work/redlock-client/$1/$3"
}

# in_package LANGUAGE ARGUMENT…: runs the interpreter. It can only use standard streams that Wine has opened.
in_package() (
    cd "$windows_work/redlock-client/$1" || exit
    trap 'cat output' EXIT
    WINEPATH+=";Z:$windows_languages" timeout 900 wine cmd /c "$* <NUL >output 2>&1"
)

windows_python() {
    windows_package python _native redlock_client/_native.pyd &&
        PYTHONPATH="Z:$windows_languages/packages;Z:$PWD/tests/wine" in_package python -B -m pytest -q -rs -p no_keepalive
}

windows_node() {
    # With MinGW, napi demands this library, although the addon looks its functions up in node.exe.
    "$mingw" -shared -x c /dev/null -o "$windows_work/libnode.dll" &&
        LIBNODE_PATH=$windows_work windows_package node redlock_client_node redlock-client.node &&
        NODE_PATH=Z:$windows_languages/packages/node_modules in_package node --test --test-concurrency=1 test/{locks,edges}.test.js
}

# under_wine LANGUAGE
under_wine() (prepare_wine "$HOLDFAST_SERVER_BIN" && "windows_$1")

soak_windows() {
    have_programs Windows "$mingw:gcc-mingw-w64-x86-64-win32" wine:wine && have_target "$windows_target" "$mingw" || return 0
    build || return
    step "Rust on Windows" under_wine rust
    install_once "Python and Node.js on Windows" "$windows_languages" install_windows_languages || return 0
    step "Python on Windows" under_wine python
    step "Node.js on Windows" under_wine node
}
