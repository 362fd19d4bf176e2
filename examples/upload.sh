#!/usr/bin/env bash
# Uploads a file in chunks. If interrupted, run the same command again to send only the missing chunks:
#
#   export LARDER_TOKEN=...    # from: larder access add --scope write
#   export SSL_CERT_FILE=...   # with the default certificate, a copy of the server's tls-cert.pem
#   examples/upload.sh https://HOST:4918 FILE PROJECT[/FOLDER]
#
# Requires curl and openssl. docs/guide/api.md describes the requests.
set -euo pipefail
if [ $# -ne 3 ] || [ -z "${LARDER_TOKEN:-}" ]; then
    sed -n '2,8s/^# \{0,1\}//p' "$0" >&2
    exit 2
fi
server=$1 file=$2 project=${3%%/*} folder=${3#"${3%%/*}"}
chunk=$(mktemp)
trap 'rm -f "$chunk"' EXIT

# Sends a request and prints the response, retrying while the server is unreachable or busy. Arguments: path
# under /api, media type, body (as for curl's --data-binary), and extra curl options.
send() {
    local path=$1 media=$2 body=$3 response status
    shift 3
    while true; do
        # Keep the token off the command line, where other users on this machine could see it. If the
        # connection drops, curl reports the last status it received, which is 100 during a large chunk.
        response=$(curl --silent --show-error --max-time 600 --write-out '\n%{http_code}' \
            ${SSL_CERT_FILE:+--cacert "$SSL_CERT_FILE"} \
            --config <(printf 'header = "Authorization: Bearer %s"\n' "$LARDER_TOKEN") \
            --header "Content-Type: $media" --data-binary "$body" "$@" \
            "$server/api/$path") || {
            # Status 60 means that the certificate is not trusted, so a retry would not help.
            [ $? -ne 60 ] || { echo "set SSL_CERT_FILE to a copy of the server's tls-cert.pem" >&2 && exit 1; }
            response=${response/%[12]??/000}
        }
        status=${response##*$'\n'}
        response=${response%$'\n'*}
        case $status in
        2??) printf '%s\n' "$response" && return ;;
        000 | 429 | 502 | 503 | 504) sleep 1 ;;
        *) printf '%s\n' "$response" >&2 && return 1 ;;
        esac
    done
}

# Prints a field of a JSON object. Arguments: name and object.
field() {
    sed -E "s/.*\"$1\":\"?([^\",}]*).*/\1/" <<<"$2"
}

# Prints text as a JSON string.
quoted() {
    local text=${1//\\/\\\\}
    printf '"%s"' "${text//\"/\\\"}"
}

modified() {
    date -u -r "$file" +%Y-%m-%dT%H:%M:%S.%NZ
}

# The server resumes an earlier upload if all of these fields match.
before=$(modified)
new="\"project\":$(quoted "$project"),\"file_path\":$(quoted "${folder%/}/")"
new+=",\"file_name\":$(quoted "$(basename "$file")"),\"total_size\":$(stat -c %s "$file")"
upload=$(send uploads application/json "{$new,\"modified_at\":\"$before\"}")
id=$(field id "$upload")
size=$(field chunk_size "$upload")
while true; do
    progress=$(send "uploads/$id" application/json '{}' --request PATCH)
    [ "$(field completed "$progress")" = true ] && break
    number=$(field resume_from_chunk "$progress")
    dd if="$file" of="$chunk" bs="$size" skip="$number" count=1 status=none
    if [ "$(modified)" != "$before" ]; then
        echo "the file was changed while it was uploaded" >&2
        exit 1
    fi
    digest=$(openssl dgst -sha256 -binary "$chunk" | base64)
    send "uploads/$id/chunks/$number" application/octet-stream "@$chunk" \
        --header "Content-Digest: sha-256=:$digest:" >/dev/null
done
echo "uploaded $file"
