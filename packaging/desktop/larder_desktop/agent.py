"""The program that runs throughout a desktop session, and follows the events of each device."""

import os

from gi.repository import Gio, GLib

from . import command, drives, mounts, sidebar
from .laptop import LogoutWarning, NetworkWatcher, SleepWatcher
from .notifications import Notifications, Problem
from .windows import WindowRefresher

# How long to wait before following a mount again, in seconds. The delay doubles with each failure.
FIRST_RETRY_DELAY = 1
MAX_RETRY_DELAY = 60
# How long a drive has to be mounted after the login, or to exit after an unmount, in seconds.
SETTLE_DELAY = 20
# The problems of a drive whose process is not running.
STOPPED_CODES = ("not_mounted", "folder_stopped")


class MountState:
    """What the events of one mount have said."""

    def __init__(self):
        self.stream = None
        self.retry_delay = FIRST_RETRY_DELAY
        self.problems = []
        self.has_unsent = False


class Agent(Gio.Application):
    """GLib lets only one instance run on a session bus, and ends it together with the bus."""

    def __init__(self):
        super().__init__(application_id="org.larder.Agent")
        self._mounts = {}
        self._status_problems = []
        self._settle_timer = None

    def do_startup(self):
        Gio.Application.do_startup(self)
        self.hold()

        self._notifications = Notifications()
        self._windows = WindowRefresher()
        self._logout = LogoutWarning()
        self._network = NetworkWatcher()
        self._sleep = SleepWatcher()

        self._mount_monitor = Gio.UnixMountMonitor.get()
        self._mount_monitor.connect("mounts-changed", lambda _: self._update_mounts())
        self._update_mounts()

    def do_activate(self):
        """Runs whenever a command that is about to mount starts the agent. The mount may fail."""
        self._update_mounts()
        self._check_status_later()

    def _update_mounts(self):
        current = mounts.current()
        unmounted = {drive.data for drive in drives.current() if drive.folders}
        unmounted -= {mount.data for mount in current}
        current |= {mounts.Mount.missing(data) for data in unmounted}

        for mount in self._mounts.keys() - current:
            if stream := self._mounts.pop(mount).stream:
                stream.close()
            self._check_status_later()

        for mount in current - self._mounts.keys():
            self._mounts[mount] = MountState()
            if mount.path and mount.shows_all_projects:
                GLib.idle_add(sidebar.add_place, mount.path)

        # A new mount may also have covered a dead one.
        for mount in current:
            self._follow(mount)
        self._publish()

    def _follow(self, mount):
        state = self._mounts.get(mount)
        if state is None or state.stream:
            return

        def on_end():
            state.stream = None
            if state.retry_delay == FIRST_RETRY_DELAY:
                self._check_status_later()
            GLib.timeout_add_seconds(state.retry_delay, self._follow, mount)
            state.retry_delay = min(state.retry_delay * 2, MAX_RETRY_DELAY)

        arguments = ["admin", "events", mount.path or f"--data={mount.data}"]
        state.stream = command.Stream(arguments, lambda event: self._on_event(mount, event), on_end)

    def _on_event(self, mount, event):
        state = self._mounts[mount]
        kind = event["event"]
        if kind == "ready":
            state.retry_delay = FIRST_RETRY_DELAY
            if self._status_problems:
                self._check_status()
            self._network.report_metering()
        elif kind == "problems":
            state.problems = event["problems"]
            self._publish()
        elif kind == "push":
            state.has_unsent = event["changes"] > 0
            self._publish()
        elif kind in ("named", "unnamed", "content") and event["through"] != "mount" and mount.path:
            path = mount.path + event["path"]
            if kind != "content":
                self._windows.refresh_listing(os.path.dirname(path))
            if kind != "unnamed":
                self._windows.refresh_file(path)

    def _check_status_later(self):
        if self._settle_timer:
            GLib.source_remove(self._settle_timer)
        self._settle_timer = GLib.timeout_add_seconds(SETTLE_DELAY, self._on_settled)

    def _on_settled(self):
        self._settle_timer = None
        self._check_status()

    def _check_status(self):
        """Asks for the problems of the drives that are not mounted, which have no events."""
        entries = []

        def on_end():
            self._status_problems = [entry for entry in entries if entry["code"] in STOPPED_CODES]
            self._publish()

        command.Stream(["status", "--line"], lambda status: entries.extend(status["problems"]), on_end)

    def _publish(self):
        problems = {entry["subject"]: Problem.parse(entry, "") for entry in self._status_problems}
        for mount, state in self._mounts.items():
            for entry in state.problems:
                # Several mounts of a device report the same problems, and a program is the same
                # problem in all projects.
                project = entry.get("project")
                is_per_subject = entry["code"] == "bulk_download" or entry["code"].startswith("folder_")
                scope = entry["subject"] if is_per_subject else entry.get("folder", project)
                problems[mount.data, entry["code"], scope] = Problem.parse(
                    entry, mount.project_folder(project)
                )

        self._notifications.update(problems)

        is_stranded = any(problem.code == "disk_full" for problem in problems.values())
        is_stranded |= any(entry.get("may_have_unsent") for entry in self._status_problems)
        self._logout.set_active(is_stranded or any(state.has_unsent for state in self._mounts.values()))
