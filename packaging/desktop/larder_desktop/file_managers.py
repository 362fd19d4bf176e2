"""Adds emblems and a menu to GNOME Files, Nemo and Caja, and the menu to Thunar.

The four have nearly the same API, which the classes here receive as `api`.
"""

import itertools
import os
import time

import gi
from gi.repository import Gio, GLib

from . import command, mounts
from .folders import Folders, decode_name
from .texts import text

# How long a file manager gets to notice a change by itself before it is reloaded, in milliseconds.
RELOAD_DELAY = 1000
# How long the selection of a single file puts off a reload that would clear it, in seconds.
SELECTION_GRACE = 5


def transfer_actions_for(emblems):
    """Returns the actions that also apply in synced and published folders."""
    actions = []
    if emblems & {"downloading", "unsent"}:
        actions.append("pause")
    if "paused" in emblems:
        actions.append("resume")
    return actions


def actions_for(emblems, is_device, is_one_file):
    """Returns the actions that apply to a selection with the set of `emblems`."""
    actions = []
    if "conflict" in emblems:
        actions.append("resolve")
    if is_device and emblems != {"pinned"}:
        actions.append("keep")
    if is_device:
        actions.append("free")
    actions += transfer_actions_for(emblems)

    actions += ["link", "readers"]
    if is_one_file:
        actions.append("versions")
    actions.append("browse")
    return actions


class Menus:
    """Builds the context menus."""

    def __init__(self, api):
        self.api = api
        self.folders = Folders(self.on_change, self.should_keep)

    def selection_items(self, files):
        # The top folder of a mount is selected in its parent, which is not part of the drive.
        if len(files) == 1 and files[0].is_directory():
            path = decode_name(files[0].get_uri().removeprefix("file://"))
            if mounts.is_mount_point(path):
                folder = self.folders.get(files[0].get_uri())
                is_device = folder is not None and folder.mode is not None
                return [self._item("selection", "free", [path])] if is_device else []

        paths = []
        emblems = set()
        for file in files:
            parent, _, name = file.get_uri().rpartition("/")
            folder = self.folders.get(parent)
            if folder is None:
                return []
            paths.append(os.path.join(folder.path, decode_name(name)))
            emblems.add(folder.emblem(decode_name(name)))
        if not paths:
            return []

        is_one_file = len(files) == 1 and not files[0].is_directory()
        if folder.is_mounted:
            actions = actions_for(emblems, folder.mode is not None, is_one_file)
        else:
            actions = transfer_actions_for(emblems)
        return [self._item("selection", action, paths) for action in actions]

    def background_items(self, file):
        folder = self.folders.get(file.get_uri())
        if folder is None or not folder.is_mounted:
            return []

        actions = ["browse"]
        if folder.mode is not None:
            actions.append("resume-all" if folder.mode == "paused" else "pause-all")
            if mounts.is_mount_point(folder.path):
                actions.append("free")
        return [self._item("background", action, [folder.path]) for action in actions]

    def on_change(self, folder, names):
        """Does nothing, because Thunar asks for its menus when it opens them."""

    def should_keep(self, folder):
        return False

    def _item(self, menu, action, paths):
        item = self.api.MenuItem(name=f"larder-{menu}-{action}", label=text(f"action.{action}"))
        item.connect("activate", lambda *_: command.start_action(action, paths))
        return item


class LiveView(Menus):
    """Keeps the emblems, menus and listings of a file manager up to date."""

    def __init__(self, api, update_menus):
        super().__init__(api)
        self._update_menus = update_menus
        self._selected = set()
        self._selected_at = 0
        # The folder of the latest background menu, and the network mode that the menu was made for.
        self._current = None
        self._menu_mode = None
        # The folders whose listings are about to be checked.
        self._to_check = set()
        self._reload_timer = None

    def add_emblem(self, file):
        uri = file.get_uri()
        parent, _, name = uri.rpartition("/")
        folder = self.folders.get(parent)
        if folder is None:
            return

        name = decode_name(name)
        folder.shown[name] = uri
        folder.was_asked_about = True
        emblem = folder.emblem(name)
        if emblem not in (None, "none"):
            file.add_emblem(f"larder-{emblem}")

    def selection_items(self, files):
        selected = {file.get_uri() for file in files}
        if selected != self._selected:
            self._selected = selected
            self._selected_at = time.monotonic()
        return super().selection_items(files)

    def background_items(self, file):
        folder = self.folders.get(file.get_uri())
        if folder is not None:
            folder.is_listed = True
            self._menu_mode = folder.mode
            # A tab in the background misses a reload, and asks for this menu when it is shown again.
            if folder is not self._current:
                self._check_listing_later(folder)

        self._current = folder
        return super().background_items(file)

    def on_change(self, folder, names):
        are_menus_stale = folder is self._current and folder.mode != self._menu_mode
        for name in names:
            uri = folder.shown.get(name)
            if uri and (file := self._find(uri)):
                file.invalidate_extension_info()
                are_menus_stale |= uri in self._selected
        if are_menus_stale:
            GLib.idle_add(self._update_menus)

        if not folder.renamed.isdisjoint(names):
            self._check_listing_later(folder)

    def should_keep(self, folder):
        """Finds out whether a folder is on display, which the API does not say.

        A file manager asks again about an invalidated file when it shows that file. Each call
        therefore invalidates one file, and checks the outcome of the previous call.
        """
        if folder is self._current:
            return True

        is_shown = folder.was_asked_about
        folder.was_asked_about = False
        files = filter(None, map(self._find, list(folder.shown.values())))
        # The other files of a dropped folder must not come back with their old emblems.
        for file in itertools.islice(files, 1 if is_shown else None):
            GLib.idle_add(file.invalidate_extension_info)
        return is_shown

    def _find(self, uri):
        file = self.api.FileInfo.lookup_for_uri(uri)
        return None if file is None or file.is_gone() else file

    def _check_listing_later(self, folder):
        self._to_check.add(folder)
        if self._reload_timer is None:
            self._reload_timer = GLib.timeout_add(RELOAD_DELAY, self._reload_if_outdated)

    def _reload_if_outdated(self):
        self._reload_timer = None
        folders, self._to_check = self._to_check, set()
        for folder in folders:
            folder.renamed = {name for name in folder.renamed if self._is_outdated(folder, name)}
            if folder.renamed:
                self._reload(folder)

    def _is_outdated(self, folder, name):
        # Lock files and backups come and go all the time, and are usually hidden.
        if name.startswith(".") or name.endswith("~"):
            return False
        uri = Gio.File.new_for_uri(folder.uri).get_child(name).get_uri()
        return (self._find(uri) is None) != (folder.emblem(name) is None)

    def _reload(self, folder):
        """Reloads the windows that have the folder in their title, unless the user is busy there."""
        # Loading another version of GTK than the file manager's own would hang it.
        is_gtk4 = self.api.__name__.endswith("Nautilus") and self.api._version != "3.0"
        gi.require_version("Gtk", "4.0" if is_gtk4 else "3.0")
        from gi.repository import Gtk

        title = GLib.filename_display_basename(decode_name(folder.uri))
        for window in Gtk.Window.list_toplevels():
            if title not in (window.get_title() or ""):
                continue

            focus = window.get_focus()
            if is_gtk4:
                is_busy = self._has_selection_in(folder) or (focus and focus.get_ancestor(Gtk.Popover))
            else:
                is_busy = Gtk.grab_get_current()

            if is_busy or isinstance(focus, Gtk.Editable):
                self._check_listing_later(folder)
            elif not is_gtk4:
                Gtk.accel_groups_activate(window, *Gtk.accelerator_parse("<Control>r"))
            elif not Gtk.Widget.activate_action(window, "win.reload", None):
                # Later versions of GNOME Files have moved the action.
                Gtk.Widget.activate_action(focus or window, "slot.reload", None)

    def _has_selection_in(self, folder):
        """Returns true for a selection that is worth keeping, because GNOME Files clears it."""
        count = sum(uri.rpartition("/")[0] == folder.uri for uri in self._selected)
        return count > 1 or (count == 1 and time.monotonic() < self._selected_at + SELECTION_GRACE)
