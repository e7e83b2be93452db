#!/bin/sh
# Creates a channel, receives its warm readings, and publishes some.
#   ACTIVEBROKER_KEY=KEY-OR-TOKEN sh curl.sh http://127.0.0.1:7480
set -eu
channel=$1/channels/readings
api() {  # the key goes by a pipe, since other users can read a command line
    echo "Authorization: Bearer $ACTIVEBROKER_KEY" | curl -sS --no-buffer --fail-with-body -H @- "$@"
}

api -X PUT "$channel" >/dev/null
api -G "$channel/events" --data-urlencode 'where=celsius > 30' | {
    read -r _  # the first line comes when the subscription is in place
    api "$channel/events" -H 'Content-Type: application/json' >&2 \
        -d '[{"sensor": "door", "celsius": 21.5}, {"sensor": "roof", "celsius": 38.0}]'
    sed -un 's/^data: //p'
}
