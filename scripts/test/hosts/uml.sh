#!/usr/bin/env bash
# Usage: uml.sh DIRECTORY SECONDS KERNEL_ARGUMENT...
#
# Runs a User-Mode Linux guest with the disk DIRECTORY/disk and no network, for at most SECONDS, and
# prints its console. The guest signals its whole process group when it stops, so use setsid.
set -euo pipefail
run=$1 seconds=$2
shift 2
cc -O2 -shared -fPIC -o "$run/xstate.so" "$(dirname "${BASH_SOURCE[0]}")/uml-xstate.c"
# The timer is periodic. On a busy host a one-shot timer can stop for good, and every sleep with it.
TMPDIR=/dev/shm LD_PRELOAD=$run/xstate.so exec unshare --net timeout "$seconds" linux.uml \
    "ubd0=$run/disk" "uml_dir=$run" con=null con0=null,fd:1 nohz=off highres=off "$@" </dev/null
