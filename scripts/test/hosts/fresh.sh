#!/usr/bin/env bash
# Runs a command in a clone of HEAD, on a new minimal Debian that has only Rust and a C compiler.
# That system shares this machine's network and registry settings. Its files, mounts and processes
# end with the command. Needs root on Debian.
#
# Usage: scripts/test/hosts/fresh.sh COMMAND...
# Settings: FRESH_USER (user): who runs the command. Only root can install packages.
#           FRESH_PACKAGES: further Debian packages, separated by spaces.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."
user=${FRESH_USER:-user}
home=/home/$user
[[ $user != root ]] || home=/root

# copy SOURCE [DESTINATION]: copies a file or directory into the new system, if it exists.
copy() {
    [[ -e $1 ]] || return 0
    mkdir -p "$root$(dirname "${2:-$1}")"
    cp -RLT --remove-destination "$1" "$root${2:-$1}"
}

install_debian() {
    local suite mirror proxy=${http_proxy:-}
    suite=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)
    # shellcheck disable=SC2016 # apt expands the format.
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' "Codename: $suite" |
        grep -m 1 '^http') || true
    eval "$(apt-config shell proxy Acquire::http::Proxy)"
    echo "installing Debian $suite into $root"
    http_proxy=$proxy debootstrap --variant=minbase --include=gcc,libc6-dev "$suite" "$root" \
        ${mirror:+"$mirror"} >"$root.log" 2>&1 || { tail -n 20 "$root.log" >&2; return 1; }
    echo force-unsafe-io >"$root/etc/dpkg/dpkg.cfg.d/disposable"
    # A service would listen on this machine's network.
    printf '#!/bin/sh\nexit 101\n' | install /dev/stdin "$root/usr/sbin/policy-rc.d"
}

copy_settings() {
    local path
    rm "$root/etc/apt/sources.list"
    for path in /etc/{resolv.conf,hosts,pip.conf,npmrc,ssl/certs/ca-certificates.crt} \
        /etc/apt/{sources.list,auth.conf,trusted.gpg}{,.d} /etc/apt/{keyrings,mirrors} \
        /usr/share/keyrings /usr/local/share/ca-certificates; do
        copy "$path"
    done
    # The rest of apt's configuration has hooks that run this machine's programs.
    apt-config dump Acquire::{http,https,Retries,Check-Date,Check-Valid-Until,ForceIPv4} \
        >"$root/etc/apt/apt.conf.d/99host"
    for path in .config/{pip,go/env} .pip .npmrc .m2/settings.xml; do
        copy "$HOME/$path" "$home/$path"
    done
    for path in config config.toml; do
        copy "${CARGO_HOME:-$HOME/.cargo}/$path" "$home/.cargo/$path"
    done
}

# Sets `environment`, and copies the files that its variables name.
select_environment() {
    local name
    environment=("HOME=$home" PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin)
    for name in $(compgen -e); do
        case ${name^^} in
            *_PROXY | SSL_CERT_FILE | *_CA_BUNDLE | NODE_EXTRA_CA_CERTS | MAVEN_OPTS | \
                PIP_*INDEX_URL | PIP_*CERT | PIP_*TIMEOUT | PIP_TRUSTED_HOST | PIP_CONFIG_FILE | \
                CARGO_HTTP_* | CARGO_NET_* | CARGO_REGISTRIES_* | NPM_CONFIG_* | GO*PROXY | \
                GO*SUMDB | GOPRIVATE)
                environment+=("$name=${!name}")
                [[ ${!name} != /* || ! -f ${!name} ]] || copy "${!name}"
                ;;
        esac
    done
}

# Uses pivot_root, because a container engine cannot enter its namespaces from a plain chroot.
enter() {
    mount --bind "$root" "$root"
    cd "$root"
    mount -t proc proc proc
    mount --rbind /sys sys
    mount --rbind /dev dev
    mount -t tmpfs tmpfs dev/shm
    pivot_root . mnt
    hash -r
    umount --lazy /mnt
    cd "$home/fencepost"
}

if (($# == 0)) || [[ $1 == -* ]]; then
    sed -n '2,/^set /s/^# \?//p' scripts/test/hosts/fresh.sh >&2
    exit 2
fi
if [[ -z ${FRESH_ROOT:-} ]]; then
    scripts/setup-clients.sh debian debootstrap git
    # /tmp can be a small tmpfs, and the builds take gigabytes.
    scratch=$(mktemp -d /var/tmp/fencepost-fresh.XXXXXX)
    trap 'jobs -pr | xargs -r kill -KILL; wait; rm -rf --one-file-system "$scratch"' EXIT
    # Bash ignores these two signals in a background job, and tests would inherit that.
    FRESH_ROOT=$scratch/root env --default-signal=INT,QUIT \
        unshare --mount --pid --ipc --mount-proc --kill-child scripts/test/hosts/fresh.sh "$@" <&0 &
    wait $!
    exit
fi

root=$FRESH_ROOT
umask 022
install_debian
copy_settings
select_environment
cp -a "$(rustc --print sysroot)"/{bin,lib} "$root/usr/local"
git clone --quiet --no-hardlinks . "$root$home/fencepost"
enter
# A variable can name a file under /root.
chmod a+x /root
read -ra packages <<<"${FRESH_PACKAGES:-}"
env -i "${environment[@]}" scripts/setup-clients.sh debian "${packages[@]}"
[[ $user == root ]] || /usr/sbin/useradd --user-group --home-dir "$home" "$user"
chown -R "$user:" "$home"
# Without exec: this shell is process 1, and reaps orphans.
env -i "${environment[@]}" setpriv --reuid "$user" --regid "$user" --init-groups "$@"
