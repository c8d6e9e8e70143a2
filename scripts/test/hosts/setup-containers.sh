#!/usr/bin/env bash
# Usage: setup-containers.sh [all | kubernetes]
#
# Installs what with-podman.sh needs: Podman, Docker's client, Compose and the Dockerfile's base
# images. `all` adds the Compose file's third-party images and the Testcontainers modules.
# `kubernetes` adds the PostgreSQL image, Helm, kubectl and a control plane.
#
# The images are stand-ins made from Debian's, conda-forge's and Maven's packages, so no image
# registry is needed. PULL_IMAGES=1 pulls the real ones instead. Needs root, on x86_64.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."
export FENCEPOST_CACHE=${FENCEPOST_CACHE:-$PWD/.cache}
cache=$FENCEPOST_CACHE/containers
sources=$PWD/tests/containers
PATH=$FENCEPOST_CACHE/clients/tools/bin:$FENCEPOST_CACHE/servers/minio/bin:$PATH
scratch=$(mktemp -d)
trap 'rm -rf --one-file-system "$scratch"' EXIT

# once NAME FUNCTION [ARG...]: runs a step, unless it has run with the same code and inputs.
once() {
    local stamp=$cache/installed/$1 want
    want=$({
        echo "${PULL_IMAGES:-} $*"
        declare -f "$2"
        [[ ! -d $sources/$1 ]] || cat "$sources/$1"/*
    } | sha256sum)
    [[ -f $stamp && $(<"$stamp") == "$want" ]] && return
    echo "setup-containers: installing $1" >&2
    "${@:2}"
    install -D -m 644 /dev/stdin "$stamp" <<<"$want"
}

# conda_programs FILE SHA256 PROGRAM...
conda_programs() {
    scripts/test/conda.sh "$cache/bin" "$@"
}

# Podman on the cache's images. Its mounts end with the command.
store() {
    unshare --mount podman --root "$cache/images" --runroot /run/fencepost-images \
        --storage-driver overlay --events-backend none --cgroup-manager cgroupfs \
        --network-backend netavark "$@" >/dev/null
}

# debian NAME [MMDEBSTRAP OPTION...]: writes a minimal Debian to $scratch/NAME.tar.
debian() {
    unshare --mount mmdebstrap --quiet --variant=essential --include=passwd \
        --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/locale/*' "${@:2}" \
        bookworm "$scratch/$1.tar"
}

# import NAME IMAGE [PODMAN OPTION...]
import() {
    store import --quiet "${@:3}" \
        -c 'ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin' \
        "$scratch/$1.tar" "$2"
}

# Like the real image, it has no CA certificates.
stand_in_debian() {
    debian base
    import base "$1"
}

# Tests replace the compiler's output, so only the CA certificates matter.
stand_in_rust() {
    tar -chf "$scratch/rust.tar" -C / etc/ssl/certs/ca-certificates.crt \
        usr/share/doc/ca-certificates/copyright
    import rust "$1"
}

stand_in_postgres() {
    debian postgres --include="postgresql-${1##*:}" \
        --customize-hook="copy-in '$sources/stand-ins/postgres/start.sh' /"
    import postgres "$1" -c 'CMD ["/start.sh"]' -c 'STOPSIGNAL SIGINT'
}

stand_in_minio() {
    debian minio --include=curl --customize-hook="copy-in '$(command -v minio)' /usr/bin"
    import minio "$1"
}

stand_in_kafka() {
    debian kafka --include=openjdk-17-jre-headless \
        --customize-hook="sync-in '$FENCEPOST_CACHE/kafka-${1##*:}' /opt" \
        --customize-hook="copy-in '$sources/stand-ins/kafka/start.sh' /"
    import kafka "$1" -c 'CMD ["/start.sh"]'
}

image() {
    local name=${1##*/}
    name=${name%:*}
    if [[ ${PULL_IMAGES:-} == 1 ]]; then
        once "stand-ins/$name" store pull "$1"
    else
        once "stand-ins/$name" "stand_in_$name" "$1"
    fi
}

module_java() {
    rm -rf "$cache/java"
    mvn -q -B -f "$sources/java/pom.xml" dependency:copy-dependencies \
        -DoutputDirectory="$cache/java"
}

module_python() {
    python3 -m venv --clear "$cache/python"
    "$cache/python/bin/pip" install -q --disable-pip-version-check \
        -r "$sources/python/requirements.txt"
}

module_go() {
    go -C "$sources/go" build -buildvcs=false -o "$cache/go/start" .
}

module_node() {
    install -D -m 644 -t "$cache/node" "$sources/node/package.json"
    npm install --prefix "$cache/node" --ignore-scripts --no-audit --no-fund --loglevel error
}

scripts/setup-clients.sh debian podman crun netavark aardvark-dns catatonit iptables iproute2 \
    mmdebstrap binutils ca-certificates curl openssl python3 zstd
once docker conda_programs docker-cli-29.5.2-h280c20c_0.conda \
    6b952a650bc9e75b03146765cad68dae96c2adc05b29485ce677bdf430826c86 docker
once compose conda_programs docker-compose-5.5.1-hfc2019e_0.conda \
    3e0d851dd1a79de75ae7b07d4821179dac2724d870a76b207a6832670bec1bc0 docker-compose
image docker.io/library/debian:bookworm-slim
image docker.io/library/rust:1.95-bookworm
if [[ ${1:-} == kubernetes ]]; then
    scripts/setup-clients.sh debian jq
    image docker.io/library/postgres:15
    once helm conda_programs kubernetes-helm-4.2.0-h519d9b9_0.conda \
        3ffe57d53a8e727ac8c896efad0c2cd334bda2aa9d79332a0b63beccbbff693b helm
    once kubectl conda_programs kubernetes-client-1.34.3-h6950dcc_0.conda \
        1d64241b9bc5bd6513094543b98e19ce80918b9df392cee6e001aebaafadcc8e kubectl
    once control-plane conda_programs kubernetes-server-1.34.3-h6950dcc_0.conda \
        631a0431adb3dde7c9599b4dc0f8b8b2c53d2c7bb3b1dc558f66adef0024c907 \
        kube-apiserver kube-controller-manager
    once etcd conda_programs etcd-3.4.16-ha8f183a_0.tar.bz2 \
        0ecaf7feef2caa0eb0d9f7fb5054c40a54d269167020ec870f8697617361e8a4 etcd
fi
[[ ${1:-} == all ]] || exit 0

scripts/setup-clients.sh packages toolchains java servers
image docker.io/library/postgres:15
image quay.io/minio/minio:RELEASE.2025-01-20T14-49-07Z
image docker.io/apache/kafka:4.4.0
for language in java python go node; do
    once "$language" "module_$language"
done
