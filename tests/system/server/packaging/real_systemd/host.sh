#!/bin/bash
# Boots the root file system in $1, and runs the script $3 in it. Disk images go into the folder $2. Each further
# argument is one boot: a stage of the script, followed by the connected disks.
set -eu
root=$1 scratch=$2 script=$3

declare -A devices
for disk in data usb spare; do
    mkfs.ext4 -q -F "$scratch/$disk.img" 2G >/dev/null
    devices[$disk]=$(losetup --find --show "$scratch/$disk.img")
    # The kernel detaches an open device once it is closed, so nothing is left if this script is killed.
    # shellcheck disable=SC2034
    exec {open_device}<"${devices[$disk]}"
    losetup --detach "${devices[$disk]}"
done

chmod 755 "$root"
# Without a machine ID, the first boot asks questions.
systemd-id128 new >"$root/etc/machine-id"
# This includes files that were never generated, which breaks runuser.
rm -f "$root/etc/pam.d/other"
cp "$(dirname "$0")/$script" "$root/guest.sh"
cat >"$root/etc/systemd/system/stage@.service" <<'END'
[Unit]
Wants=multi-user.target
After=multi-user.target
JobTimeoutSec=180
JobTimeoutAction=exit-force
SuccessAction=exit
FailureAction=exit
[Service]
Type=oneshot
Environment=HOME=/root
ExecStart=bash /guest.sh %i
StandardOutput=truncate:/stage.log
END

# Arguments: the stage, and the disks that are connected.
boot() {
    local stage=$1 disk options=(--bind=/dev/fuse)
    # In a container, systemd ignores fstab entries under /dev.
    for disk in "${@:2}"; do options+=("--bind=${devices[$disk]}:/disks/$disk"); done
    if [ -d /run/systemd/system ]; then
        options+=("--property=DeviceAllow=block-loop rw" "--property=DeviceAllow=/dev/fuse rw")
    else
        options+=(--keep-unit)
    fi
    systemd-nspawn --quiet --directory="$root" --machine="larder-$$" --register=no --private-network \
        --link-journal=no --console=passive "${options[@]}" \
        --system-call-filter="seccomp landlock_create_ruleset landlock_add_rule landlock_restrict_self" \
        --boot -- --show-status=error --unit="stage@$stage.service" </dev/null || true
    cat "$root/stage.log"
    grep -qx "passed $stage" "$root/stage.log"
}

# With --keep-unit, all containers get the same control group, and would see each other's services.
if [ ! -d /run/systemd/system ]; then
    exec {lock}<"$0"
    flock "$lock"
fi

for line in "${@:4}"; do
    read -ra words <<<"$line"
    boot "${words[@]}"
done
