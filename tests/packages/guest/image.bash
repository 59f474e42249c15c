# shellcheck shell=bash
# Builds the image by the Dockerfile's last stage. No image can be pulled, so BusyBox with Debian's programs stands in for Alpine.

# import_image NAME PROGRAM…
import_image() {
    local root
    root=$(mktemp -d)
    chmod 755 "$root"
    mkdir -p "$root"/{bin,etc,usr/bin,usr/local/bin}
    install -d -m 1777 "$root"/{tmp,data}
    cp /usr/bin/busybox "$root/bin/"
    chroot "$root" /bin/busybox --install -s /bin
    echo root:x:0:0::/:/bin/sh >"$root/etc/passwd"
    echo root:x:0: >"$root/etc/group"
    cp "${@:2}" "$root/usr/bin/"
    ldd "${@:2}" built/out/holdfast-server | grep -o '/[^ ]* (' | tr -d '(' | sort -u | xargs cp --parents -t "$root"
    tar -cC "$root" . | docker import --change 'CMD ["/bin/sleep", "1000d"]' - "$1"
}

say "building the image"
systemctl start docker
docker --version
cp /usr/bin/redis-cli built/valkey-cli
cp /usr/bin/true built/apk
import_image "$(sed -n 's/^FROM \(alpine.*\)/\1/p' server/packaging/docker/Dockerfile)" /usr/bin/{bash,setpriv} built/{valkey-cli,apk}
docker build --quiet --build-context build=built --file server/packaging/docker/Dockerfile --tag holdfast .
