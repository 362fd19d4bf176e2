"""Follows the emblems in the folders that a file manager shows, with `larder admin emblems`."""

import os
import time
from urllib.parse import quote, unquote

from gi.repository import Gio, GLib

from . import command, drives, mounts

# The maximum number of folders to follow. Files in further folders get no emblem, rather than one
# that would never be updated.
MAX_FOLDERS = 200
# How long a window waits for the emblems of a folder, in seconds. Later emblems cost a redraw.
FIRST_RESPONSE_TIMEOUT = 0.3
# How often to drop the folders that are no longer shown, and to restart the command, in seconds.
CLEANUP_INTERVAL = 10


class Folder:
    """A folder in a mount, or in or directly above a synced or published folder."""

    def __init__(self, uri, path, is_mounted):
        # Outside a mount, only the entries that have a transfer or a pause have an emblem.
        self.is_mounted = is_mounted
        self.uri = uri
        # The local path, without symbolic links.
        self.path = path
        # Maps the name of each entry to its emblem. None until the first response.
        self.emblems = None
        # The network mode of the device. None on a server.
        self.mode = None
        # The URIs of the entries that the file manager has asked about, by name.
        self.shown = {}
        # True if it has asked about any of them since the last cleanup.
        self.was_asked_about = True
        # True if a window has listed the folder, and not just shown a search result from it.
        self.is_listed = False
        # The names that have come or gone, which the file manager may not have noticed.
        self.renamed = set()

    def emblem(self, name):
        return self.emblems.get(name) if self.emblems else None


def decode_name(text):
    return unquote(text, errors="surrogateescape")


class Folders:
    """The folders that are being followed.

    `on_change(folder, names)` receives the entries whose emblems have changed. `should_keep(folder)`
    tells whether the file manager still has any use for a folder.
    """

    def __init__(self, on_change, should_keep):
        self._on_change = on_change
        self._should_keep = should_keep
        self._by_uri = {}
        self._stream = None
        self._cleanup_timer = None
        self._last_outside = None
        self._drives = []
        self._drives_expire_at = 0

        self._mount_monitor = Gio.UnixMountMonitor.get()
        self._mount_monitor.connect("mounts-changed", self._on_mounts_changed)

    def get(self, uri):
        """Returns a folder, and starts following it. Returns None if Larder has no part in it."""
        if uri in self._by_uri or uri == self._last_outside:
            return self._by_uri.get(uri)

        if uri.startswith("file:///") and len(self._by_uri) < MAX_FOLDERS:
            path = os.path.realpath(decode_name(uri.removeprefix("file://")))
            if mounts.containing(path):
                return self._follow(Folder(uri, path, is_mounted=True))
            if self._shows_local_folder(path):
                return self._follow(Folder(uri, path, is_mounted=False))

        self._last_outside = uri
        return None

    def _shows_local_folder(self, path):
        if time.monotonic() >= self._drives_expire_at:
            self._drives = drives.current()
            self._drives_expire_at = time.monotonic() + CLEANUP_INTERVAL

        return any(
            drive.has_folder_above(path) or path in map(os.path.dirname, drive.folders)
            for drive in self._drives
        )

    def _follow(self, folder):
        # If an earlier folder has had no response, the mount is stuck and waiting would not help.
        is_responsive = all(other.emblems is not None for other in self._by_uri.values())
        self._by_uri[folder.uri] = folder
        self._send_list()
        if self._cleanup_timer is None:
            self._cleanup_timer = GLib.timeout_add_seconds(CLEANUP_INTERVAL, self._clean_up)

        deadline = time.monotonic() + FIRST_RESPONSE_TIMEOUT
        while is_responsive and folder.emblems is None:
            if not self._stream.read(deadline - time.monotonic()):
                break
        return folder

    def _send_list(self):
        if self._stream is None:
            self._stream = command.Stream(["admin", "emblems"], self._on_message, self._on_end)
        self._stream.send({uri: quote(os.fsencode(folder.path)) for uri, folder in self._by_uri.items()})

    def _on_message(self, message):
        folder = self._by_uri.get(message["folder"])
        if folder is None:
            return

        is_first = folder.emblems is None
        emblems = folder.emblems or {}
        changes = {decode_name(name): emblem for name, emblem in message["emblems"].items()}
        removed = [name for name, emblem in changes.items() if emblem is None]
        if folder.is_mounted and folder.is_listed and not is_first:
            folder.renamed.update(removed, changes.keys() - emblems.keys())

        emblems.update(changes)
        for name in removed:
            del emblems[name]
        folder.emblems = emblems
        folder.mode = message["mode"]
        self._on_change(folder, changes)

    def _on_end(self):
        self._stream = None
        for folder in list(self._by_uri.values()):
            folder.emblems = None
            self._on_change(folder, list(folder.shown))

    def _on_mounts_changed(self, _monitor):
        self._last_outside = None

    def _clean_up(self):
        self._last_outside = None
        self._by_uri = {uri: folder for uri, folder in self._by_uri.items() if self._should_keep(folder)}
        if self._by_uri:
            self._send_list()
            return GLib.SOURCE_CONTINUE

        if self._stream:
            self._stream.close()
        self._stream = None
        self._cleanup_timer = None
        return GLib.SOURCE_REMOVE
