#!/usr/bin/env bash
# Starts a demo cluster on this machine: two servers, PostgreSQL with a synchronous standby, and a bucket.
#
#   examples/two-servers.sh [PORT]    # 4918 and the next four ports by default
#
# Requires larder, curl, PostgreSQL and Garage. To use another S3 store instead of Garage, point LARDER_BACKUP
# at an empty prefix and set the AWS_* variables. Ctrl-C stops everything and removes all data, except for the
# objects in that store. To set up a cluster on several machines, see docs/guide/high-availability.md.
set -euo pipefail
port=${1:-4918}
if [ $# -gt 1 ] || [[ ! $port =~ ^[0-9]+$ ]]; then
    sed -n '2,8s/^# \{0,1\}//p' "$0" >&2
    exit 2
fi
# Debian does not put the PostgreSQL server binaries on the PATH.
for programs in /usr/lib/postgresql/*/bin; do PATH=$programs:$PATH; done
for program in larder curl initdb $([ -n "${LARDER_BACKUP:-}" ] || echo garage); do
    command -v "$program" >/dev/null || { echo "$program is not installed" >&2 && exit 1; }
done

umask 077
# PostgreSQL refuses to run as root.
as_postgres=()
[ "$(id -u)" -ne 0 ] || as_postgres=(setpriv --reuid=postgres --regid=postgres --clear-groups)
workdir=$(mktemp -d)
databases=$("${as_postgres[@]}" mktemp -d /tmp/larder-databases-XXXXXX)
started=()
clean_up() {
    local status=$? process
    trap '' INT TERM HUP
    [ $status -eq 0 ] || tail -n 5 "$workdir"/*.log >&2 || true
    # Stop in reverse order, because the primary needs the database and the bucket until it has exited.
    for process in $(jobs -p | tac); do
        kill "$process" 2>/dev/null && kill -CONT "$process" 2>/dev/null || true
        wait "$process" 2>/dev/null || true
    done
    rm -rf "$workdir" "$databases"
}
trap clean_up EXIT
trap 'exit 0' INT TERM HUP

# Starts a background process that is shielded from Ctrl-C. Arguments: log name and command.
start() {
    (cd / && exec setsid "${@:2}") </dev/null >"$workdir/$1.log" 2>&1 &
    started=($! "${started[@]}")
}

# Retries a command until it succeeds, for up to two minutes.
await() {
    local end=$((SECONDS + 120))
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $end ] || { echo "timed out waiting for: $*" >&2 && exit 1; }
        sleep 0.2
    done
}

# Prints the given number of random bytes in hex.
secret() { od -An -v -N"$1" -tx1 /dev/urandom | tr -d ' \n'; }

start_bucket() {
    export GARAGE_CONFIG_FILE=$workdir/garage.toml
    cat >"$GARAGE_CONFIG_FILE" <<END
metadata_dir = "$workdir/garage/meta"
data_dir = "$workdir/garage/data"
# Larder offloads data once the store has acknowledged it, so acknowledged writes must survive power loss.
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
        garage key create larder >"$workdir/key"
        garage bucket allow --read --write larder --key larder
    } >>"$workdir/setup.log" 2>&1
    AWS_ACCESS_KEY_ID=$(sed -n 's/^Key ID: *//p' "$workdir/key")
    AWS_SECRET_ACCESS_KEY=$(sed -n 's/^Secret key: *//p' "$workdir/key")
    export AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY
    export LARDER_BACKUP="s3://larder/drive?endpoint=http://127.0.0.1:$((port + 3))&region=garage"
}

# Runs a PostgreSQL tool.
pg() { (cd / && "${as_postgres[@]}" "$@") >>"$workdir/setup.log" 2>&1; }

# Starts a PostgreSQL server. Arguments: data directory name and port.
start_database() {
    # Every commit on the primary waits for a standby to acknowledge it.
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

[ -n "${LARDER_BACKUP:-}" ] || start_bucket
start_databases
secret 32 >"$workdir/backup-key"
export LARDER_ADMIN_PASSWORD=${LARDER_ADMIN_PASSWORD:-$(secret 8)}
# Only the primary listens, so both servers can use the same port on one machine.
for server in one two; do
    start $server larder up --no-mount --data "$workdir/$server" --listen "127.0.0.1:$port" \
        --backup "$LARDER_BACKUP" --backup-key "$workdir/backup-key" \
        --cluster "postgres://larder@127.0.0.1:$((port + 1)),127.0.0.1:$((port + 2))/postgres"
    await curl --fail --max-time 5 "http://127.0.0.1:$port/healthz"
done

cat <<END
Address:  http://127.0.0.1:$port
User:     admin
Password: $LARDER_ADMIN_PASSWORD
Logs:     $workdir
Primary:  ${started[1]}
Standby:  ${started[0]}
Store a file, then run \`kill -9 ${started[1]}\`: within 15 s, the standby serves it at the same address.
Ready. Press Ctrl-C to stop everything.
END
wait
