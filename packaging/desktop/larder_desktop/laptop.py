"""Tells devices about the network and about sleep, and warns of logging out with unsent changes."""

import logging
import os
import socket

from gi.repository import Gio

from . import command
from .bus import Service
from .texts import text

# logind waits five seconds for a delay lock by default. Source: logind.conf(5).
REPORT_TIMEOUT = 4
# Source: the D-Bus interface org.gnome.SessionManager, which Cinnamon and MATE also have.
INHIBIT_LOGOUT = 1


def _logind():
    return Service(Gio.BusType.SYSTEM, "org.freedesktop.login1", "org.freedesktop.login1.Manager")


def _report(event):
    try:
        command.run("admin", "system-event", event, timeout=REPORT_TIMEOUT)
    except command.CommandError as error:
        logging.info("cannot report the event %s: %s", event, error)


class NetworkWatcher:
    """Follows the network. GLib gets its state from NetworkManager, or else from the kernel."""

    def __init__(self):
        self._monitor = Gio.NetworkMonitor.get_default()
        self._route = self._current_route()
        self._monitor.connect("notify::network-metered", lambda *_: self.report_metering())
        self._monitor.connect("notify::network-available", self._on_change)
        self._monitor.connect("network-changed", self._on_change)

    def report_metering(self):
        # Without a network, the last answer has to stand, or transfers would start as it returns.
        if self._monitor.get_network_available():
            _report("metered" if self._monitor.get_network_metered() else "unmetered")

    def _on_change(self, *_):
        self.report_metering()
        route = self._current_route()
        _report("network-changed" if self._route in (None, route) else "network-lost")
        self._route = route

    def _current_route(self):
        """Returns the local address of new connections, or None without a network."""
        if not self._monitor.get_network_available():
            return None
        # Connecting a UDP socket sends nothing. RFC 5737 reserves this address for examples.
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.connect_ex(("198.51.100.1", 9))
            return probe.getsockname()[0]


class SleepWatcher:
    """Delays sleep until the devices have ended the reads that wait for a server."""

    def __init__(self):
        self._lock = None
        self._logind = _logind()
        self._logind.subscribe("PrepareForSleep", self._on_sleep)
        self._take_lock()

    def _take_lock(self):
        if self._lock is None:
            self._lock = self._logind.call("Inhibit", "ssss", "sleep", "Larder", text("sleep"), "delay")

    def _on_sleep(self, is_starting):
        _report("sleep" if is_starting else "wake")
        if not is_starting:
            self._take_lock()
        elif self._lock is not None:
            os.close(self._lock)
            self._lock = None


class LogoutWarning:
    """Makes the desktop ask for confirmation before it logs out or shuts down."""

    def __init__(self):
        self._session = Service(Gio.BusType.SESSION, "org.gnome.SessionManager")
        self._logind = _logind()
        self._is_active = False
        self._cookie = None
        self._lock = None

    def set_active(self, is_active):
        if is_active == self._is_active:
            return
        self._is_active = is_active

        if is_active:
            self._cookie = self._session.call("Inhibit", "susu", "larder", 0, text("logout"), INHIBIT_LOGOUT)
            if self._cookie is None:
                self._lock = self._logind.call(
                    "Inhibit", "ssss", "shutdown", "Larder", text("logout"), "block"
                )
        elif self._cookie is not None:
            self._session.call("Uninhibit", "u", self._cookie)
        elif self._lock is not None:
            os.close(self._lock)
