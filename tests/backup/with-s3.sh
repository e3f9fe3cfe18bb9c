#!/usr/bin/env bash
# Runs a command while a SeaweedFS S3 server listens on loopback.
#
#   tests/backup/with-s3.sh WEED COMMAND...
#
# The command finds the server's URL in S3_TEST_ENDPOINT. The bucket is `tidewater`.
set -euo pipefail

[ $# -ge 2 ] || { echo "usage: $0 WEED COMMAND..." >&2; exit 2; }
weed=$1
shift
key_id=test-key-id
secret=test-secret
folder=$(mktemp -d)
server=""

clean_up() {
    if [ -n "$server" ]; then
        kill -KILL "$server" 2>/dev/null || true
        wait "$server" 2>/dev/null || true
    fi
    rm -rf "$folder"
}
trap clean_up EXIT

read -r -a ports < <(python3 -c '
import socket
sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(8)]
print(*(one.getsockname()[1] for one in sockets))')

cat >"$folder/s3.json" <<JSON
{"identities": [{"name": "test", "credentials": [{"accessKey": "$key_id", "secretKey": "$secret"}],
                 "actions": ["Admin", "Read", "Write", "List"]}]}
JSON
mkdir "$folder/data"
"$weed" server -dir="$folder/data" -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false \
    -master.port="${ports[0]}" -master.port.grpc="${ports[1]}" -master.volumeSizeLimitMB=256 -master.peers=none \
    -volume.port="${ports[2]}" -volume.port.grpc="${ports[3]}" -volume.max=32 \
    -filer.port="${ports[4]}" -filer.port.grpc="${ports[5]}" -filer.localSocket="$folder/filer.sock" \
    -s3 -s3.port="${ports[6]}" -s3.port.grpc="${ports[7]}" -s3.port.iceberg=0 -s3.localSocket="$folder/s3.sock" \
    -s3.config="$folder/s3.json" >"$folder/weed.log" 2>&1 &
server=$!

export S3_TEST_ENDPOINT="http://127.0.0.1:${ports[6]}"
export NO_PROXY=127.0.0.1 no_proxy=127.0.0.1

put() {
    curl --silent --fail --max-time 20 --output /dev/null --request PUT --user "$key_id:$secret" \
        --aws-sigv4 aws:amz:us-east-1:s3 --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "${@:2}" "$S3_TEST_ENDPOINT/$1"
}

# The server is ready when it has stored an object. Creating the bucket fails harmlessly once the bucket exists.
until put tidewater || true; put tidewater/ready --header 'Content-Type: text/plain' --data-binary ready; do
    if [ $SECONDS -gt 120 ] || ! kill -0 "$server" 2>/dev/null; then
        echo "the S3 server did not start; its log ends in:" >&2
        tail -n 20 "$folder/weed.log" >&2
        exit 1
    fi
    sleep 0.5
done

"$@"
