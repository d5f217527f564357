# shellcheck shell=bash disable=SC2154 # container.sh sets these variables
# SeaweedFS as an S3 server on the machines' bridge. WEED names its program. It ends with the run.
# Its sockets in /tmp are named after its ports, so two runs cannot share a machine.

BUCKET_PORT=8333

# weed_shell COMMAND_LINE
weed_shell() {
    echo "$1" | timeout 10 "${WEED:-weed}" shell -master="$HOST_ADDRESS:9333"
}

create_bucket() {
    : <"/dev/tcp/$HOST_ADDRESS/$BUCKET_PORT" && weed_shell 's3.bucket.create -name backups' | grep -q created
}

# serve_bucket SECRET: serves the bucket `backups` to the access key `board`.
serve_bucket() {
    mkdir "$box/seaweedfs"
    printf '{"identities": [{"name": "pi", "credentials": [{"accessKey": "board", "secretKey": "%s"}], "actions": ["Admin"]}]}' \
        "$1" >"$box/s3.json"
    "${WEED:-weed}" server -ip="$HOST_ADDRESS" -dir="$box/seaweedfs" -s3 -s3.config="$box/s3.json" -master.volumeSizeLimitMB=64 \
        -master.telemetry=false &>"$box/seaweedfs.log" &
    until_true "SeaweedFS has a bucket" create_bucket
}
