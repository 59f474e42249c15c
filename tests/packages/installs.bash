# shellcheck shell=bash disable=SC2154 # scripts/packages has $work, `step`, `skip` and `have`.
# For scripts/packages: installs each package as its README says, outside the checkout, and then
# takes and releases a lock.

# shellcheck disable=SC2034 # scripts/packages chooses.
installs_quick=(crate-without-tls npm-git)
installs_all=(crate-package crate-git crate-without-tls cli-package cli-git npm-pack npm-git wheel sdist pip-git
    released-libraries server-git server-git-locked debian)
profile=release
binary=${HOLDFAST_SERVER_BIN:-${CARGO_TARGET_DIR:-target}/debug/holdfast-server}
checkout=$PWD repository=$work/repository
# Shared with scripts/languages, so that most dependencies are compiled once.
builds=$checkout/.peers/languages-target

# A repository with what would be committed here, and nothing that was built.
make_repository() {
    mkdir "$repository" &&
        git ls-files -z --cached --others --exclude-standard |
        tar --create --null --ignore-failed-read --files-from - | tar --extract --directory "$repository" &&
        git -C "$repository" init -q &&
        git -C "$repository" add --all --force &&
        git -C "$repository" -c user.name=check -c user.email=check@localhost -c commit.gpgsign=false commit -qm check
}

# Starts the server $1. Sets $server, $port and $url.
start_server() {
    local home tries
    home=$(mktemp -d -p "$work")
    port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
    url=redis://127.0.0.1:$port
    (cd "$home" && exec "$1" --port "$port" --save '' >log 2>&1) &
    server=$!
    for ((tries = 0; tries < 600; tries++)); do
        [[ $(ask PING 2>/dev/null) != +PONG ]] || return 0
        sleep 0.05
    done
    cat "$home/log"
    return 1
}

# Sends a command to the server, and prints the first line of the reply.
ask() (
    exec 3<>"/dev/tcp/127.0.0.1/$port" && printf '%s\r\n' "$*" >&3 && read -r -t 10 reply <&3 && echo "${reply%$'\r'}"
)

# Runs a program that must print a fencing token, and leave the lock `orders:42` free.
locks() {
    local said
    said=$(timeout 120 "$@") && [[ $said =~ token\ [0-9] && $(ask EXISTS orders:42) = :0 ]] && return
    echo "$* did not take and release a lock: $said"
    return 1
}

# Prints the first example in the language $2 of the README of the package $1, for our server. $3 is
# the setting that makes it wait long enough on a busy machine.
example() {
    awk -v start="\`\`\`$2" '$0 == start { found = 1; next } found && /^```/ { exit } found' \
        "$repository/redlock-client/$1/README.md" | sed "s|\[.redis://a.*redis://c.\]|['$url'], $3|"
}

# Builds and runs a program whose dependency on the crate has the keys $1. $2 is more of its code.
rust_program() {
    mkdir src
    cat >Cargo.toml <<EOF
[package]
name = "installed"
edition = "2024"

[dependencies]
redlock-client = { $1 }
tokio = { version = "1", features = ["rt"] }
EOF
    cat >src/main.rs <<EOF
use redlock_client::{Error, RedLock, Tls};

fn main() -> Result<(), Error> {
    let time = std::time::Duration::from_secs(20);
    let builder = RedLock::builder().node_timeout(time);
    let _with_tls = builder.clone().tls(Tls::insecure_without_verification()?);
    ${2:-}
    let lock = builder.node("$url").build()?.lock("orders:42", time);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(lock.run(async |lease| println!("token {}", lease.token().unwrap())))
}
EOF
    cargo build --quiet 2>log
    local status=$?
    cat log
    [[ $status = 0 ]] && ! grep -q '^warning' log && locks "$CARGO_TARGET_DIR/debug/installed"
}

# Unpacks the crate as a registry would get it, into ./crate. Its files get today's date, or cargo
# would take an earlier build for theirs.
unpack_crate() {
    cargo package --quiet --no-verify --manifest-path "$repository/Cargo.toml" -p redlock-client --target-dir packed &&
        mkdir crate && tar --extract --touch --strip-components 1 --directory crate --file packed/package/*.crate
}

install_crate_package() { unpack_crate && rust_program 'path = "crate"'; }
install_crate_git() { rust_program "git = \"file://$repository\""; }
install_crate_without_tls() {
    # By path, because cargo hides the warnings of other dependencies. With the versions that are built.
    unpack_crate && cp "$repository/redlock-client/python/Cargo.lock" . &&
        rust_program 'path = "crate", default-features = false' \
            'for asking in [builder.clone().node("rediss://127.0.0.1:1"), _with_tls.node("redis://127.0.0.1:1")] {
        let refused = asking.build().unwrap_err();
        assert!(refused.to_string().contains("need the feature"), "{refused}");
    }'
}

cargo_install() { cargo install --quiet --profile "$profile" --root . "$@"; }
# Takes and releases a lock with the holdfast-lock in the directory $1.
cli_locks() {
    # shellcheck disable=SC2016 # The command reads the variable.
    locks "$1/holdfast-lock" --nodes "$url" --node-timeout 20s orders:42 -- sh -c 'echo "token $HOLDFAST_TOKEN"'
}
install_cli_package() { unpack_crate && cargo_install --path crate --features cli && cli_locks bin; }
install_cli_git() { cargo_install --git "file://$repository" redlock-client --features cli && cli_locks bin; }

npm_install() {
    echo '{ "private": true }' >package.json &&
        npm install --no-audit --no-fund --loglevel error "$1" &&
        example node js '{ nodeTimeout: 20000 }' >example.mjs && locks node example.mjs &&
        node -e "require('redlock-client').Redlock.prototype"
}
install_npm_pack() {
    git clone -q "$repository" clone && (cd clone/redlock-client/node && npm pack --loglevel error) &&
        npm_install ./clone/redlock-client/node/*.tgz
}
install_npm_git() {
    # The package at the root must be the one in its folder.
    node -e '
        const { deepEqual } = require("node:assert");
        const [outer, inner] = ["", "/redlock-client/node"].map((path) => require(process.argv[1] + path + "/package.json"));
        const flat = (key) => JSON.stringify(outer[key]).replaceAll("redlock-client/node/", "");
        for (const key of ["name", "version", "main", "types", "exports", "files", "engines"]) {
            deepEqual(JSON.parse(flat(key)), inner[key], "the two package.json differ in " + key);
        }' "$repository" && npm_install "git+file://$repository"
}

pip_install() {
    python3 -m venv --without-pip venv &&
        "$python/pip" --python venv/bin/python install --quiet --disable-pip-version-check --no-cache-dir "$1" &&
        example python python node_timeout=20 >example.py && locks venv/bin/python example.py
}
python_project=$repository/redlock-client/python/Cargo.toml python=$checkout/.peers/languages/bin
have_maturin() {
    [[ -x $python/maturin ]] || { python3 -m venv "${python%/bin}" && "$python/pip" -q install maturin==1.17.3; }
}
install_wheel() {
    have_maturin && "$python/maturin" build -q --profile "$profile" -m "$python_project" --out . && pip_install ./*.whl
}
# pip builds a wheel of it, and installs that.
install_sdist() { have_maturin && "$python/maturin" sdist -m "$python_project" --out . && pip_install ./*.tar.gz; }
install_pip_git() { have_maturin && pip_install "git+file://$repository#subdirectory=redlock-client/python"; }

# Installs what scripts/release builds with nothing in PATH but the interpreters, and what the examples need.
install_released_libraries() {
    local tool
    git clone -q "$repository" clone && clone/scripts/release --libraries && have_maturin && mkdir bin || return
    # The python3 in PATH may be a script of pyenv, which needs more tools.
    ln -s "$(python3 -c 'import sys; print(sys.executable)')" bin/python3
    for tool in node npm sh env awk sed timeout; do ln -s "$(command -v "$tool")" bin/ || return; done
    PATH=$PWD/bin
    ! command -v cargo && pip_install "$CARGO_TARGET_DIR"/dist/redlock_client-*.whl &&
        npm_install "$CARGO_TARGET_DIR"/dist/redlock-client-*.tgz
}

# Starts the server in the directory $1, for the rest of this installation.
serves() {
    server=
    trap 'kill "$server"' EXIT
    start_server "$PWD/$1/holdfast-server" && [[ $(ask LOCK.ACQUIRE orders:42 me 60000) = '*2' ]] &&
        [[ $(ask LOCK.RELEASE orders:42 me) = :1 ]]
}
install_server_git() { cargo_install --git "file://$repository" holdfast && serves bin; }
install_server_git_locked() { cargo_install --git "file://$repository" --locked holdfast && serves bin; }
install_debian() {
    git clone -q "$repository" clone && HOLDFAST_REQUIRE_DEB=1 clone/scripts/release &&
        dpkg -x "$CARGO_TARGET_DIR"/dist/holdfast*.deb . && serves usr/bin && cli_locks usr/bin
}

# Runs the installation $1 in an empty folder.
install_one() (
    mkdir "$work/$1" && cd "$work/$1" || exit
    export CARGO_TARGET_DIR=$builds CARGO_INCREMENTAL=0 REDLOCK_PROFILE=$profile MATURIN_PEP517_ARGS="--profile $profile"
    if [[ $profile = dev ]]; then
        # scripts/release always takes the profile `dist`.
        export CARGO_PROFILE_DEV_OPT_LEVEL=0 CARGO_PROFILE_DIST_OPT_LEVEL=0 CARGO_PROFILE_DIST_LTO=off
    fi
    "install_${1//-/_}"
)

installs() {
    local name began
    if [[ ! -x $binary ]]; then
        skip installations "there is no server; build it, or name it in HOLDFAST_SERVER_BIN"
        return
    fi
    have git installations && have python3 installations || return
    if ! make_repository || ! start_server "$(realpath "$binary")"; then
        record failed "preparing the installations"
        return
    fi
    for name; do
        case $name in
        npm-* | released-libraries) have npm "$name" || continue ;;
        debian) { have cargo-deb "$name" && have musl-gcc "$name"; } || continue ;;
        esac
        if [[ " ${installs_all[*]} " != *" $name "* ]]; then
            echo "packages: there is no installation $name; see --help" >&2
            record failed "$name"
            continue
        fi
        began=$SECONDS
        step "$name" install_one "$name"
        echo "$name took $((SECONDS - began)) s"
    done
}
