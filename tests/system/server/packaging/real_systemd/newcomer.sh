#!/bin/bash
# Runs the commands in /commands in order, as a newcomer called Anna would. They come from the README or the
# tutorial, which the stage $1 names. See host.sh.
# shellcheck disable=SC2016
set -eux -o pipefail
address=192.168.1.20
password=long-secret
server=

soon() {
    for _ in $(seq 120); do if "$@"; then return; fi; sleep 0.5; done
    cat /tmp/*.log
    exit 1
}
as() { runuser -u "$1" -- env LARDER_ADMIN_PASSWORD=$password bash -e -o pipefail -c "$2"; }
# The container has no authentication stack for the real sudo.
sudo() { SUDO_USER=anna "$@"; }

# Presses Ctrl-C in the terminal of the running server, and starts the command $1 there.
serve() {
    if [ -n "$server" ]; then
        kill -INT "$(cat /tmp/server.pid)"
        wait "$server"
    fi
    : >/tmp/server.log
    as anna "cd; echo \$\$ >/tmp/server.pid; exec env --default-signal $1" >/tmp/server.log 2>&1 &
    server=$!
    soon grep -q ^Ready /tmp/server.log
}

answer() {
    soon grep -qi "$1" /tmp/laptop.log >&2
    echo "$2"
}

# Runs the command $1 in the terminal of a user who shares nothing with Anna but the network.
mount_on_laptop() {
    : >/tmp/laptop.log
    {
        answer "trust this" y
        answer "user name" admin
        answer "password" $password
    } | as laptop "cd; script -qec '$1' /dev/null" >/tmp/laptop.log
    soon as laptop 'cmp ~/Larder/home/film.mkv /src/film.mkv'
}

follow_page() {
    local command
    while read -r command <&3; do
        case $command in
        # The test's own build stands in for these. The release workflow runs `packaging/release`.
        "cargo build --release"* | "cargo test" | *"packaging/release arm64") ;;
        "cargo run --release -- "*) serve "/src/target/release/larder ${command#* -- }" ;;
        "larder up "*) serve "$command" ;;
        "larder mount "*) mount_on_laptop "${command/HOST/$address}" ;;
        "larder restore "*)
            as anna 'cd ~/Larder/home; mkdir Trip; cp /src/film.mkv .; rm film.mkv'
            as anna "$command"
            ;;
        "sudo "*) eval "$command" ;;
        *) as anna "cd \$(cat ~/cwd); $command || exit; pwd >~/cwd" ;;
        esac
    done 3</commands
}

readme() {
    dpkg -i /larder.deb
    mount --mkdir /disks/usb /mnt/usb
    chown anna /mnt/usb
    follow_page

    # The later commands have neither locked out the laptop nor ended the backup.
    as laptop 'echo hello >~/Larder/home/new.txt; larder push --wait'
    soon as anna 'grep hello ~/Larder/home/new.txt'
    as anna 'larder backup run; larder backup drill'
}

tutorial() {
    follow_page

    systemctl is-active larder
    curl -fsSk -u admin:$password https://$address:4918/dav/home/film.mkv | cmp - film.mkv
    as laptop 'echo hello >~/Larder/home/new.txt; larder push --wait'
}

# fusermount3 is setuid, and the test's files may be on a nosuid file system.
mount -o remount,bind,suid /
ip link add lan type veth peer name router
ip link set router up
ip link set lan up
ip address add $address/24 dev lan
ip route add default via 192.168.1.1
mkdir -p /usr/local/bin
useradd -m anna
useradd -m laptop

# The source directory, as the build commands leave it.
cd /src
dpkg-deb --extract /larder.deb package
install -D package/usr/bin/larder target/release/larder
install -D /larder.deb target/debian/larder_test.deb
tar -cf larder-test.tar.gz -I 'gzip -1' -C package usr
head -c 100M /dev/urandom >film.mkv
as anna 'pwd >~/cwd'

"$1"
echo "passed $1"
