#!/bin/sh
# Runs `fencepost`. The image's default command keeps using a volume that already has data, whatever
# KAFKA_LOG_DIRS says: released images ignore that variable.
volume=/var/lib/fencepost
if [ "$2 $3" = "--default log.dirs=$volume" ] && [ -d "$volume/__cluster" ]; then
    if [ "${KAFKA_LOG_DIRS:-$volume}" != "$volume" ]; then
        echo "warning: ignoring KAFKA_LOG_DIRS, because $volume already has data" >&2
    fi
    set -- "$@" --data-dir "$volume"
fi
exec fencepost "$@"
