# shellcheck shell=bash
# For scripts/lint, scripts/check and tests/chart/run: installs their tools once into the user's cache
# directory, for all clones.
source scripts/checks/results.bash

cache=${XDG_CACHE_HOME:-$HOME/.cache}

# The directory for the tools that the file $1 lists. Other versions get another one.
place_for() { echo "$cache/holdfast-checks-$(cksum <"scripts/checks/$1" | cut -d ' ' -f 1)"; }
python_tools=$(place_for requirements.txt)
node_tools=$(place_for package.json)
export NODE_PATH=$node_tools/node_modules

# Runs a command that installs into the directory $2, unless that is done. If it fails, skips $1.
install_once() {
    local what=$1 place=$2
    shift 2
    [[ ! -e $place/installed ]] || return 0
    mkdir -p "$place"
    "$@" >"$place.log" 2>&1 && touch "$place/installed" && return
    tail -n 3 "$place.log"
    skip "$what" "the tools cannot be installed here"
    return 1
}

install_python_tools() {
    python3 -m venv --clear "$python_tools" &&
        timeout 300 "$python_tools/bin/pip" -q install -r scripts/checks/requirements.txt
}

install_node_tools() {
    cp scripts/checks/package.json "$node_tools/" &&
        timeout 300 npm install --no-audit --no-fund --prefix "$node_tools"
}

have_python_tools() { install_once "$1" "$python_tools" install_python_tools; }
have_node_tools() { install_once "$1" "$node_tools" install_node_tools; }

# Lets python3 import the module yaml. If that fails, skips $1.
have_yaml() {
    local version=6.0.5 place
    place=$cache/holdfast-pyyaml-$version
    install_once "$1" "$place" timeout 300 python3 -m pip -q install --upgrade --target "$place" "PyYAML==$version" &&
        export PYTHONPATH=$place${PYTHONPATH:+:$PYTHONPATH}
}
