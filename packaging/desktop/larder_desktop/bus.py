"""A small client for D-Bus services that a desktop may not have."""

import logging

from gi.repository import Gio, GLib

CALL_TIMEOUT_MS = 5000


class Service:
    """An object of the service `name`. By default, its interface and path follow from that name."""

    def __init__(self, bus_type, name, interface=None, path=None):
        self._name = name
        self._path = path or "/" + name.replace(".", "/")
        self._interface = interface or name
        try:
            self._bus = Gio.bus_get_sync(bus_type)
        except GLib.Error as error:
            logging.info("no bus for %s: %s", name, error.message)
            self._bus = None

    def call(self, method, signature, *arguments):
        """Returns the first result of a method, or None if there is none or the call fails."""
        if self._bus is None:
            return None

        target = (self._name, self._path, self._interface, method)
        parameters = GLib.Variant(f"({signature})", arguments)
        try:
            results, descriptors = self._bus.call_with_unix_fd_list_sync(
                *target, parameters, None, Gio.DBusCallFlags.NONE, CALL_TIMEOUT_MS, None, None
            )
        except GLib.Error as error:
            logging.info("%s.%s failed: %s", self._interface, method, error.message)
            return None

        if descriptors:
            return descriptors.steal_fds()[results[0]]
        return results[0] if results.n_children() else None

    def subscribe(self, signal, handler):
        """Calls `handler` with the arguments of each `signal`."""

        def on_signal(_bus, _sender, _path, _interface, _signal, arguments):
            handler(*arguments.unpack())

        if self._bus:
            source = (self._name, self._interface, signal, self._path)
            self._bus.signal_subscribe(*source, None, Gio.DBusSignalFlags.NONE, on_signal)

    def when_started(self, handler):
        """Calls `handler` whenever the service appears on the bus."""
        if self._bus:
            flags = Gio.BusNameWatcherFlags.NONE
            Gio.bus_watch_name_on_connection(self._bus, self._name, flags, lambda *_: handler(), None)
