# shellcheck shell=bash disable=SC2154 # scripts/packages has $work, $packaging, $tools, `step`, `skip` and `have`.
# For scripts/packages: checks the files in server/packaging with the tools that will read them.

# Takes the programs of a Debian package without installing it, so no service starts.
fetch() {
    local place
    place=$(mktemp -d -p "$work") && (cd "$place" && apt-get -q download "$1" && dpkg -x ./*.deb . ) &&
        mkdir -p "$tools/bin" && cp "$place"/usr/bin/* "$tools/bin/"
}

unit() {
    # The server is not installed here. systemd only warns of a directive it does not know.
    sed -e "s|/usr/bin/holdfast-server|$(command -v true)|" -e '/^Documentation=man:/d' \
        "$packaging/debian/holdfast.service" >"$work/holdfast.service"
    local said
    said=$(systemd-analyze verify "$work/holdfast.service" 2>&1) && [[ -z $said ]] && return
    echo "$said"
    return 1
}

manuals() {
    local page said status=0
    for page in "$packaging"/man/*.1; do
        said=$(groff -man -ww -Tutf8 "$page" 2>&1 >/dev/null)
        [[ -z $said ]] || { echo "$said"; status=1; }
    done
    return $status
}

compose() {
    local file status=0
    for file in "$packaging"/docker/compose*.yml; do
        docker compose --file "$file" config --quiet || status=1
    done
    return $status
}

# Builds the image, and forms the cluster of compose.cluster.yml.
image() {
    local cluster=(docker compose --file "$packaging/docker/compose.cluster.yml" --project-name "holdfast-check-$$")
    local status=1 healthy tries
    docker build --file "$packaging/docker/Dockerfile" --tag holdfast . || return
    docker run --rm holdfast --version || return
    if "${cluster[@]}" up --detach; then
        for ((tries = 0; tries < 60; tries++)); do
            healthy=$("${cluster[@]}" ps --format '{{.Health}}' | grep -cx healthy)
            [[ $healthy != 3 ]] || { status=0; break; }
            sleep 1
        done
        [[ $status = 0 ]] || "${cluster[@]}" logs --tail 20
    fi
    "${cluster[@]}" down --volumes
    return $status
}

files() {
    have systemd-analyze "systemd unit" && step "systemd unit" unit
    have groff "manual pages" && step "manual pages" manuals
    command -v promtool >/dev/null || fetch prometheus >"$tools/prometheus.log" 2>&1
    if have promtool "Prometheus alerts"; then
        step "Prometheus configuration" promtool check config --syntax-only "$packaging/monitoring/prometheus.yml"
        step "Prometheus alerts" promtool check rules "$packaging/monitoring/alerts.yml"
        step "tests of the alerts" promtool test rules "$packaging/monitoring/alerts.test.yml"
    fi
    step "Helm chart and Kubernetes manifest" tests/chart/run --run
    if have shellcheck "shell scripts"; then
        step "shell scripts" shellcheck --severity=warning "$packaging"/docker/{entrypoint,holdfast-member} \
            "$packaging"/debian/post* "$packaging/completions/holdfast.bash"
    fi
    if have docker "image and compose files"; then
        # The values do not matter.
        export HOLDFAST_PASSWORD=password HOLDFAST_RAFT_SECRET=secret HOLDFAST_ADMIN_TOKEN=token
        if ! docker compose version >/dev/null 2>&1; then
            skip "image and compose files" "docker compose is missing"
        else
            step "compose files" compose
            if docker info >/dev/null 2>&1; then
                step "image and cluster" image
            else
                skip "image and cluster" "no Docker engine runs"
            fi
        fi
    fi
}
