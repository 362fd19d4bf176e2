#!/usr/bin/env bash
# Prints a project's events as JSON. If interrupted, run the same command again to resume:
#
#   export LARDER_TOKEN=...    # from: larder access add
#   export SSL_CERT_FILE=...   # with the default certificate, a copy of the server's tls-cert.pem
#   examples/events.sh https://HOST:4918 PROJECT CURSOR_FILE
#
# Requires only curl. docs/guide/api.md describes the events.
set -euo pipefail
if [ $# -ne 3 ] || [ -z "${LARDER_TOKEN:-}" ]; then
    sed -n '2,8s/^# \{0,1\}//p' "$0" >&2
    exit 2
fi
# The project name must be URL-encoded, for example Our%20photos.
url=$1/api/projects/$2/events file=$3
cursor=
[ ! -e "$file" ] || cursor=$(<"$file")
while true; do
    # Keep the token off the command line, where other users on this machine could see it.
    response=$(curl --silent --show-error --max-time 60 --write-out '\n%{http_code}' \
        ${SSL_CERT_FILE:+--cacert "$SSL_CERT_FILE"} \
        --config <(printf 'header = "Authorization: Bearer %s"\n' "$LARDER_TOKEN") \
        "$url${cursor:+?since=$cursor}") || {
        # Status 60 means that the certificate is not trusted, so a retry would not help.
        [ $? -ne 60 ] || { echo "set SSL_CERT_FILE to a copy of the server's tls-cert.pem" >&2 && exit 1; }
        response=${response/%2??/000}
    }
    status=${response##*$'\n'}
    response=${response%$'\n'*}
    case $status in
    200)
        [[ $response == *'"events":[]'* ]] || printf '%s\n' "$response"
        next=$(sed -E 's/.*"cursor":"([^"]*)".*/\1/' <<<"$response")
        # Save the cursor atomically after printing: an interruption may repeat events, but never loses any.
        if [ "$next" != "$cursor" ]; then
            printf '%s' "$next" >"$file.new"
            mv "$file.new" "$file"
            cursor=$next
        fi
        [[ $response == *'"more":true'* ]] || sleep 1
        ;;
    409)
        echo "events are missing: list the project again" >&2
        cursor=
        sleep 1
        ;;
    000 | 429 | 502 | 503 | 504) sleep 1 ;;
    *) printf '%s\n' "$response" >&2 && exit 1 ;;
    esac
done
