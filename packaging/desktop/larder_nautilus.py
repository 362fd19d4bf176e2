"""Adds emblems and a column to GNOME Files (Nautilus) that show which files in a mount are available locally.

    apt install python3-nautilus        (or nautilus-python)
    install -Dm 644 -t ~/.local/share/nautilus-python/extensions packaging/desktop/larder_nautilus.py
    nautilus -q

The extension reads extended attributes such as user.larder.state, which a mount serves without network
access, and follows `larder admin events --json` to pick up changes. It never opens a file.
"""

import json
import os
import subprocess
import threading
import time

from gi.repository import GLib, GObject, Nautilus

MOUNTS = "/proc/self/mounts"
FS_TYPE = "fuse.larder"
# How long the mount table is cached, in seconds.
MOUNTS_TTL = 2.0
# Minimum delay before restarting an event listener that has exited, in seconds.
RESTART_DELAY = 5.0
# Maximum number of files to track for changes. The oldest entry is evicted first.
MAX_TRACKED = 10_000

# Maps each value of user.larder.state to an emblem from the icon theme and a label.
STATES = {
    "online-only": ("emblem-web", "Online-only"),
    "partial": ("emblem-downloads", "Partly on this device"),
    "available": ("emblem-default", "Available on this device"),
    "pending": ("emblem-synchronizing", "Not sent yet"),
    "being written": ("emblem-synchronizing", "Being written"),
    "not stored": ("emblem-important", "Not stored: this device's disk is full"),
}
PINNED = ("emblem-favorite", "Always keep on this device")


def mounts():
    """Returns the mount points of all Larder mounts."""
    with open(MOUNTS, "rb") as table:
        lines = [line.split(b" ") for line in table]
    mount_points = [fields[1] for fields in lines if len(fields) > 2 and fields[2] == FS_TYPE.encode()]
    # The mount table escapes space, tab, newline and backslash as octal.
    return [os.fsdecode(mount.decode("unicode_escape").encode("latin-1")) for mount in mount_points]


def attribute(path, name):
    """Returns a file's user.larder.* extended attribute, or None if it cannot be read."""
    try:
        return os.getxattr(path, "user.larder." + name).decode("utf-8", "replace")
    except OSError:
        return None


class LarderExtension(GObject.GObject, Nautilus.InfoProvider, Nautilus.ColumnProvider):
    """Shows the state of files in Larder mounts."""

    def __init__(self):
        super().__init__()
        self.mount_points, self.refreshed_at = [], None
        self.tracked = {}
        self.listening = {}

    def get_columns(self):
        return (
            Nautilus.Column(
                name="Larder::state",
                attribute="larder_state",
                label="Larder",
                description="Whether the file is available on this device",
            ),
        )

    def update_file_info(self, file):
        path = file.get_location().get_path()
        mount = self.mount_point_of(path) if path else None
        if mount is None or file.is_directory():
            return
        state = attribute(path, "state")
        if state not in STATES:
            return
        emblem, label = STATES[state]
        if state == "available" and attribute(path, "pinned") == "yes":
            emblem, label = PINNED
        if state == "partial":
            label = "{} ({} %)".format(label, attribute(path, "percent") or "?")
        file.add_emblem(emblem)
        file.add_string_attribute("larder_state", label)
        self.remember(path, file)
        self.listen(mount)

    def mount_point_of(self, path):
        now = time.monotonic()
        if self.refreshed_at is None or now - self.refreshed_at > MOUNTS_TTL:
            self.mount_points, self.refreshed_at = mounts(), now
        inside = [mount for mount in self.mount_points if path.startswith(mount.rstrip("/") + "/")]
        return max(inside, key=len, default=None)

    def remember(self, path, file):
        self.tracked.pop(path, None)
        self.tracked[path] = file
        while len(self.tracked) > MAX_TRACKED:
            self.tracked.pop(next(iter(self.tracked)))

    def listen(self, mount):
        """Starts a thread that watches a mount for changes until it is unmounted."""
        last = self.listening.get(mount)
        if last is True or (last is not None and time.monotonic() - last < RESTART_DELAY):
            return
        self.listening[mount] = True
        threading.Thread(target=self.follow, args=(mount,), daemon=True).start()

    def follow(self, mount):
        """Reads a mount's events until it is unmounted."""
        command = ["larder", "admin", "events", "--json", mount]
        try:
            with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as events:
                for line in events.stdout:
                    path = json.loads(line).get("path")
                    if path is not None:
                        GLib.idle_add(self.changed, mount.rstrip("/") + path)
        except (OSError, ValueError):
            pass
        self.listening[mount] = time.monotonic()

    def changed(self, path):
        file = self.tracked.get(path)
        if file is not None and not file.is_gone():
            file.invalidate_extension_info()
        return False
