#!/usr/bin/env bash
# Shows what Larder is for, with a temporary server and a temporary device on this machine: a drive that is
# larger than the disk, files on demand, a bandwidth limit, pause and resume, and a pin that works offline.
#
#   examples/tour.sh [PORT]    # 4919 by default
#
# Requires larder and FUSE. Takes about half a minute, and leaves your own drives and mounts alone.
set -euo pipefail
port=${1:-4919}
if [ $# -gt 1 ] || [[ ! $port =~ ^[0-9]+$ ]]; then
    sed -n '2,7s/^# \{0,1\}//p' "$0" >&2
    exit 2
fi
command -v larder >/dev/null || { echo "larder is not installed" >&2 && exit 1; }

workdir=$(mktemp -d)
mkdir "$workdir/server" "$workdir/laptop"
# Each side has its own home directory, and so its own drive, settings and logins.
unset XDG_DATA_HOME XDG_CONFIG_HOME XDG_CACHE_HOME DBUS_SESSION_BUS_ADDRESS LARDER_DATA LARDER_CONFIG
export HOME=$workdir/laptop
on_server() { HOME=$workdir/server "$@"; }

clean_up() {
    cd /
    larder umount "$HOME/Larder" >/dev/null 2>&1 || true
    on_server larder stop --data "$workdir/server/drive" >/dev/null 2>&1 || true
    rm -rf --one-file-system "$workdir"
}
trap clean_up EXIT

# Prints a command as if someone had typed it, and runs it.
show() {
    printf '\n$ %s\n' "$1"
    eval "$1"
}

password=$(od -An -N12 -tx1 /dev/urandom | tr -d ' ')
LARDER_ADMIN_PASSWORD=$password on_server larder up "$workdir/server/Larder" --daemon \
    --data "$workdir/server/drive" --listen "127.0.0.1:$port" >/dev/null

# The disk image is sparse, so it takes no space on the server either.
cd "$workdir/server/Larder/home"
mkdir Documents
echo "Gate B12, seat 23A" >Documents/ticket.txt
head -c 2M /dev/urandom >Documents/passport.pdf
head -c 12M /dev/urandom >film.mkv
truncate -s 4T archive.img
cd /

larder login "http://127.0.0.1:$port" --user admin --password-stdin <<<"$password" >/dev/null
larder mount "http://127.0.0.1:$port" "$HOME/Larder" --daemon >/dev/null
cd "$HOME/Larder/home"

echo "# Every file is listed at once, and only what you open is downloaded."
show "ls -lhgo"
show "cat Documents/ticket.txt"

printf '\n# You decide when bytes move, and how fast.\n'
show "larder limit ~/Larder --down 1MiB/s"
show "larder fetch film.mkv"
show "larder pause film.mkv"
show "larder transfers ~/Larder"
show "larder resume film.mkv"

printf '\n# A pinned folder stays on this device, and works without the server.\n'
show "larder pin Documents --wait"
on_server larder stop --data "$workdir/server/drive" >/dev/null
printf '\n# The server is stopped now.\n'
show "wc -c Documents/passport.pdf"
