#!/bin/sh
# Runs `fencepost`. The image's default command keeps using a volume that already has data, whatever
# KAFKA_LOG_DIRS says: released images ignore that variable.
volume=/var/lib/fencepost
if [ "$2 $3" = "--default log.dirs=$volume" ] && [ -d "$volume/__cluster" ]; then
    set -- "$@" --data-dir "$volume"
fi
exec fencepost "$@"
