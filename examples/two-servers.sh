#!/usr/bin/env bash
# Runs one drive with two servers, PostgreSQL with a synchronous standby, and a bucket, to try them out:
#
#   examples/two-servers.sh [PORT]    # 4918 and the next four ports by default
#
# It needs larder, curl, PostgreSQL and Garage. In place of Garage, LARDER_COPY and the variables AWS_* may
# name an empty prefix in another S3 store. Ctrl-C ends everything, and removes all but the objects there.
# docs/guide/two-servers.md says how to do the same on several machines.
set -euo pipefail
port=${1:-4918}
if [ $# -gt 1 ] || [[ ! $port =~ ^[0-9]+$ ]]; then
    sed -n '2,8s/^# \{0,1\}//p' "$0" >&2
    exit 2
fi
# Debian keeps the programs of a PostgreSQL server out of the way.
for programs in /usr/lib/postgresql/*/bin; do PATH=$programs:$PATH; done
for program in larder curl initdb $([ -n "${LARDER_COPY:-}" ] || echo garage); do
    command -v "$program" >/dev/null || { echo "$program is not installed" >&2 && exit 1; }
done

umask 077
# PostgreSQL refuses to run as root.
as_postgres=()
[ "$(id -u)" -ne 0 ] || as_postgres=(setpriv --reuid=postgres --regid=postgres --clear-groups)
top=$(mktemp -d)
databases=$("${as_postgres[@]}" mktemp -d /tmp/larder-databases-XXXXXX)
started=()
clean_up() {
    local status=$? process
    trap '' INT TERM HUP
    [ $status -eq 0 ] || tail -n 5 "$top"/*.log >&2 || true
    # In reverse order: an owner needs the database and the bucket until it has stopped.
    for process in $(jobs -p | tac); do
        kill "$process" 2>/dev/null && kill -CONT "$process" 2>/dev/null || true
        wait "$process" 2>/dev/null || true
    done
    rm -rf "$top" "$databases"
}
trap clean_up EXIT
trap 'exit 0' INT TERM HUP

# Starts a program that Ctrl-C does not reach. Arguments: the name of its log, and the command.
start() {
    (cd / && exec setsid "${@:2}") </dev/null >"$top/$1.log" 2>&1 &
    started=($! "${started[@]}")
}

# Repeats a command until it succeeds, for two minutes at most.
await() {
    local end=$((SECONDS + 120))
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $end ] || { echo "this does not succeed: $*" >&2 && exit 1; }
        sleep 0.2
    done
}

# Prints this many random bytes as hexadecimal digits.
secret() { od -An -v -N"$1" -tx1 /dev/urandom | tr -d ' \n'; }

start_bucket() {
    export GARAGE_CONFIG_FILE=$top/garage.toml
    cat >"$GARAGE_CONFIG_FILE" <<END
metadata_dir = "$top/garage/meta"
data_dir = "$top/garage/data"
# Larder frees its disk of what the store has acknowledged, so that must outlast a power cut.
metadata_fsync = true
data_fsync = true
db_engine = "sqlite"
replication_factor = 1
rpc_bind_addr = "127.0.0.1:$((port + 4))"
rpc_public_addr = "127.0.0.1:$((port + 4))"
rpc_secret = "$(secret 32)"
[s3_api]
s3_region = "garage"
api_bind_addr = "127.0.0.1:$((port + 3))"
END
    start garage garage server
    await garage status
    {
        garage layout assign --zone here --capacity 10G "$(garage node id --quiet | cut -d@ -f1)"
        garage layout apply --version 1
        garage bucket create larder
        garage key create larder >"$top/key"
        garage bucket allow --read --write larder --key larder
    } >>"$top/setup.log" 2>&1
    AWS_ACCESS_KEY_ID=$(sed -n 's/^Key ID: *//p' "$top/key")
    AWS_SECRET_ACCESS_KEY=$(sed -n 's/^Secret key: *//p' "$top/key")
    export AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY
    export LARDER_COPY="s3://larder/drive?endpoint=http://127.0.0.1:$((port + 3))&region=garage"
}

# Runs a program of PostgreSQL.
pg() { (cd / && "${as_postgres[@]}" "$@") >>"$top/setup.log" 2>&1; }

# Arguments: the name of its folder, and its port.
start_database() {
    # Each commit of a primary waits until a standby has it.
    start "$1" "${as_postgres[@]}" postgres -D "$databases/$1" -k "$databases" -h 127.0.0.1 -p "$2" \
        -c 'synchronous_standby_names=*'
    await pg_isready -h 127.0.0.1 -p "$2"
}

start_databases() {
    export PGPASSWORD
    PGPASSWORD=$(secret 16)
    "${as_postgres[@]}" tee "$databases/password" <<<"$PGPASSWORD" >/dev/null
    pg initdb -D "$databases/primary" -U larder -A scram-sha-256 --pwfile "$databases/password" --no-locale \
        --no-sync
    start_database primary $((port + 1))
    pg pg_basebackup -D "$databases/standby" -h 127.0.0.1 -p $((port + 1)) -U larder -c fast -R --no-sync
    start_database standby $((port + 2))
}

[ -n "${LARDER_COPY:-}" ] || start_bucket
start_databases
secret 32 >"$top/copy-key"
export LARDER_ADMIN_PASSWORD=${LARDER_ADMIN_PASSWORD:-$(secret 8)}
# Only the owner opens its port, so on one machine both can have the same.
for server in one two; do
    start $server larder up --no-mount --data "$top/$server" --listen "127.0.0.1:$port" \
        --copy "$LARDER_COPY" --copy-key "$top/copy-key" \
        --drive "postgres://larder@127.0.0.1:$((port + 1)),127.0.0.1:$((port + 2))/postgres"
    await curl --fail --max-time 5 "http://127.0.0.1:$port/healthz"
done

cat <<END
Address:  http://127.0.0.1:$port
User:     admin
Password: $LARDER_ADMIN_PASSWORD
Logs:     $top
Owner:    ${started[1]}
Standby:  ${started[0]}
Store a file, then run \`kill -9 ${started[1]}\`: within 15 s, the standby has it at the same address.
Ready. Ctrl-C ends everything.
END
wait
