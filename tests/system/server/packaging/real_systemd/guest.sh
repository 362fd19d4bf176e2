#!/bin/bash
# Runs the stage $1 as root in a freshly booted container. See host.sh.
set -eux
trap '[ $? = 0 ] || journalctl --boot --lines=20 --no-hostname' EXIT

# Checks that a command fails, with the text $1 in its output.
refused() {
    if "${@:2}" >/tmp/refused 2>&1; then exit 1; fi
    cat /tmp/refused
    grep -qF -e "$1" /tmp/refused
}
# Runs the command that the last error suggested.
# shellcheck disable=SC2016
follow_hint() { eval "$(sed -n 's/^hint: .*`sudo \([^`]*\)`.*/\1/p' /tmp/refused)"; }
soon() {
    for _ in $(seq 120); do if "$@"; then return; fi; sleep 0.5; done
    exit 1
}
dav() { curl -fsSk -u admin:long-secret "https://127.0.0.1:4918/dav/$1" "${@:2}"; }
has_file() { dav home/file | cmp - /root/file; }
has_thumbnail() { [ "$(dav "$1" -o /dev/null -w '%{content_type}')" = image/jpeg ]; }
add_disk() {
    mkdir -p "$2"
    echo "/disks/$1 $2 ext4 nofail 0 0" >>/etc/fstab
    systemctl daemon-reload
    mount "$2"
}
add_drive_to_fstab() {
    grep '^/var/lib/larder /mnt/larder ' /usr/share/doc/larder/docs/guide/server.md >>/etc/fstab
}
# Creates a drive with one file as the user anna, and leaves its server running.
try_out() {
    runuser -u anna -- env LARDER_ADMIN_PASSWORD=long-secret \
        larder up --no-mount --daemon --listen 0.0.0.0 "$@"
    dav home/file -T /root/file
}
# Uses everything that the unit's restrictions could break. $1 is a thumbnail size.
check_features() {
    has_file
    soon dav photos/a.gif -o /dev/null
    for file in home/a.gif home/a.pdf photos/a.gif; do has_thumbnail "$file?thumb=$1"; done
    dav "home/$1" -T /etc/fstab
    larder backup run
    larder backup drill
    larder status
}

set_up() {
    dpkg -i /larder.deb
    useradd -m anna
    head -c 3M /dev/urandom >/root/file
    add_disk data /mnt/data
    add_disk usb /mnt/usb
    # The service's own empty drive must make way.
    systemctl start larder
    systemctl stop larder
    larder up --service --data /mnt/data/larder --listen 0.0.0.0
    printf long-secret | larder user password admin --password-stdin
    dav home/file -T /root/file
    [ -d /mnt/data/larder/segments ]
    [ "$(systemctl show --property=OOMPolicy --value larder)" = continue ]

    install -d -o anna -m 700 /home/anna /home/anna/photos
    printf 'GIF89a\1\0\1\0\x80\0\0\xff\xff\xff\0\0\0,\0\0\0\0\1\0\1\0\0\2\2D\1\0;' >/home/anna/photos/a.gif
    dav home/a.gif -T /home/anna/photos/a.gif
    dav home/a.pdf -T - <<'END'
%PDF-1.4
1 0 obj <</Type/Catalog/Pages 2 0 R>> endobj
2 0 obj <</Type/Pages/Kids[3 0 R]/Count 1>> endobj
3 0 obj <</Type/Page/Parent 2 0 R/MediaBox[0 0 90 90]>> endobj
trailer <</Root 1 0 R>>
END
    for problem in "cannot reach" "cannot read"; do
        refused "$problem" larder up --service --show /home/anna/photos
        follow_hint
    done
    larder up --service --show /home/anna/photos
    refused "system disk" larder up --service --backup /mnt/typo/larder
    larder up --service --backup /mnt/usb/larder
    cp /var/lib/larder/backup-key /root/key
    check_features 64

    mkdir /mnt/larder
    add_drive_to_fstab
    # At the next boot, the data disk takes a while to spin up.
    mkdir /etc/systemd/system/mnt-data.mount.d
    printf '[Unit]\nWants=spin-up.service\nAfter=spin-up.service\n' \
        >/etc/systemd/system/mnt-data.mount.d/slow.conf
    printf '[Unit]\nDefaultDependencies=no\n[Service]\nType=oneshot\nExecStart=sleep 3\n' \
        >/etc/systemd/system/spin-up.service
}

reboot() {
    soon has_file
    rm -r /etc/systemd/system/mnt-data.mount.d
    [ "$(systemctl show --property=NRestarts --value larder)" = 0 ]
    soon cmp /mnt/larder/file /root/file
    larder doctor
    systemctl kill --signal=KILL larder
    soon has_file
    soon cmp /mnt/larder/file /root/file
    # An upgrade restarts the service.
    dpkg -i /larder.deb
    soon cmp /mnt/larder/file /root/file

    larder stop
    rm -r /mnt/data/larder/index
    sed -i '\|/mnt/larder|d' /etc/fstab
    cp /usr/share/doc/larder/no-mount.conf /etc/systemd/system/larder.service.d/
    systemctl daemon-reload
    systemctl start larder
    check_features 256

    umount /mnt/usb
    dav home/unplugged -T /root/file
    refused "mount the disk" larder backup run
    mount /mnt/usb
    larder backup run

    # On a reinstalled system, the service's user has another ID.
    larder stop
    rm /var/lib/larder /etc/larder/larder.toml /etc/systemd/system/larder.service.d/data-disk.conf
    systemctl daemon-reload
    chown -R 900 /mnt/data/larder /mnt/usb/larder
    refused "could not write" larder up --service --data /mnt/data/larder --listen 0.0.0.0
    follow_hint
    larder up --service --data /mnt/data/larder --listen 0.0.0.0 --show /home/anna/photos
    check_features 64
}

without_data_disk() {
    soon systemctl is-failed mnt-data.mount
    refused inactive systemctl is-active larder
    refused "mount its disk" larder status
    refused "mount its disk" larder user list
    refused "system disk" larder up --service --data /mnt/data/larder
    [ -z "$(ls -A /mnt/data)" ]
}

without_backup_disk() {
    soon has_file
    refused "mount the disk" larder backup run
    [ -z "$(ls -A /mnt/usb)" ]
}

restore() {
    soon systemctl is-failed mnt-data.mount
    sed -i /mnt.data/d /etc/fstab
    add_disk spare /mnt/data
    refused failed systemctl start larder
    systemctl stop larder
    install -o larder -m 400 /root/key /etc/larder/backup-key
    printf '%s\n' 'restore-from = "/mnt/usb/larder"' 'backup-key = "/etc/larder/backup-key"' \
        >>/etc/larder/larder.toml
    refused "take-over" larder up --service --data /mnt/data/larder
    echo 'take-over = true' >>/etc/larder/larder.toml
    larder up --service --data /mnt/data/larder
    larder admin dismiss restored
    dav home/unplugged | cmp - /root/file
    sed -i '/^restore-from/d; /^take-over/d' /etc/larder/larder.toml
    systemctl restart larder
    check_features 1024
    rm /etc/fstab /etc/larder/larder.toml
    systemctl disable larder
}

other_layouts() {
    # A trial drive on a disk that is not in fstab. The service starts as soon as the disk is back.
    local disk="/opt/My Disk"
    mount --mkdir /disks/data "$disk"
    install -d -o anna "$disk/trial"
    try_out --data "$disk/trial"
    larder up --service --data "$disk/trial" --listen 0.0.0.0
    has_file
    larder stop
    umount "$disk"
    refused failed systemctl start larder
    [ -z "$(ls -A "$disk")" ]
    mount /disks/data "$disk"
    soon has_file
    larder stop

    # A disk at /var/lib/larder, on which the service has already created an empty drive.
    rm /var/lib/larder /etc/systemd/system/larder.service.d/data-disk.conf
    mount --mkdir -t tmpfs disk /var/lib/larder
    systemctl daemon-reload
    systemctl start larder
    larder up --service --data "$disk/trial"
    has_file
    larder stop
    umount /var/lib/larder
    refused failed systemctl start larder
    systemctl stop larder
    [ -z "$(ls -A /var/lib/larder)" ]

    # A private home directory on its own partition.
    mount -t tmpfs -o mode=755 disk /home
    install -d -o anna -m 700 /home/anna
    try_out
    SUDO_USER=anna larder up --service
    has_file
    [ "$(readlink /var/lib/larder)" = /home/larder ]

    # The drive moves to another place.
    larder stop
    mv -T "$(realpath /var/lib/larder)" /home/moved
    larder up --service --data /home/moved
    has_file
    add_drive_to_fstab
}

# The boot finishes although the service keeps retrying, and its mount keeps waiting for it.
with_failing_service() {
    systemctl is-active multi-user.target
    soon sh -c 'larder status 2>&1 | grep "not mounted at /home"'
}

upgrade_package() {
    dpkg -i /larder.deb
    systemctl start larder
    before=$(systemctl show --property=MainPID larder)
    dpkg -i /larder.deb
    systemctl is-active larder
    [ "$(systemctl show --property=MainPID larder)" != "$before" ]

    # The running server has not read this setting, but the next one rejects it.
    echo 'no-such-setting = 1' >/etc/larder/larder.toml
    refused "larder.service did not start" dpkg -i /larder.deb
    soon sh -c 'journalctl -u larder -n 20 | grep no-such-setting'

    rm /etc/larder/larder.toml
    eval "$(sed -n '/dpkg --configure/s/sudo //gp' /tmp/refused)"
    systemctl is-active larder
    dpkg-query --status larder | grep -x 'Status: install ok installed'
}

as_anna() { runuser -u anna -- env XDG_RUNTIME_DIR=/run/anna "$@"; }
# Starts Anna's user manager, as a login would. The container has no PAM stack for that.
log_anna_in() {
    # fusermount3 is setuid, and the test's files may be on a nosuid file system.
    mount -o remount,bind,suid /
    printf '%s\n' '[Service]' User=anna Type=notify Delegate=yes KillMode=mixed RuntimeDirectory=anna \
        Environment=XDG_RUNTIME_DIR=/run/anna 'ExecStart=/lib/systemd/systemd --user' \
        >/run/systemd/system/anna.service
    systemctl start anna
}
# Checks that a new file with the name $1 reaches the server, without running any Larder command.
check_sync() {
    as_anna cp /etc/passwd "/home/anna/docs/$1"
    soon dav "home/docs/$1" -o /dev/null
}

keep_folder() {
    dpkg -i /larder.deb
    useradd -m anna
    systemctl start larder
    larder up --service --listen 0.0.0.0
    printf long-secret | larder user password admin --password-stdin
    fingerprint=$(larder status | grep -o -m 1 'sha256:[0-9a-f]*')

    log_anna_in
    printf long-secret | as_anna larder login https://127.0.0.1:4918 --fingerprint "$fingerprint" --password-stdin
    as_anna mkdir /home/anna/docs
    as_anna larder sync --keep /home/anna/docs home/docs
    check_sync first
    as_anna systemctl --user is-active 'larder-device@*'
}

folder_after_reboot() {
    log_anna_in
    check_sync after-reboot
    as_anna systemctl --user kill --signal=KILL 'larder-device@*'
    check_sync after-crash

    as_anna larder mount --always https://127.0.0.1:4918 /home/anna/Larder
    check_sync beside-mount
}

# Both units start at once, and share one process.
folder_and_mount_after_reboot() {
    log_anna_in
    check_sync with-mount
    soon as_anna cmp /etc/passwd /home/anna/Larder/home/docs/with-mount
    [ -z "$(as_anna systemctl --user --failed --no-legend)" ]

    as_anna larder umount /home/anna/Larder
    check_sync after-umount
}

"$1"
echo "passed $1"
