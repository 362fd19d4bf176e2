"""Loads Larder's emblems and menu into GNOME Files, Nemo, Caja or Thunar.

A copy of this file is in the extension folder of each, and the folder's name says which API to use.
"""

import importlib
import sys
from pathlib import Path

from gi.repository import GObject

_bindings = Path(__file__).parents[1]
_api = importlib.import_module("gi.repository." + _bindings.name.removesuffix("-python").capitalize())
sys.path.append(str(_bindings.parent / "larder-desktop"))

from larder_desktop import file_managers  # noqa: E402

if _bindings.name == "thunarx-python":

    class Larder(GObject.GObject, _api.MenuProvider):
        # Thunar creates a new instance whenever it has not needed one for a while.
        menus = file_managers.Menus(_api)

        def get_file_menu_items(self, _window, files):
            return self.menus.selection_items(files)

        def get_folder_menu_items(self, _window, folder):
            return self.menus.background_items(folder)

else:

    class Larder(GObject.GObject, _api.InfoProvider, _api.MenuProvider):
        def __init__(self):
            super().__init__()
            self.view = file_managers.LiveView(_api, self._update_menus)
            self.provider = None

        def update_file_info(self, file):
            self.view.add_emblem(file)

        # Nemo and Caja pass the window before the last argument, and GNOME Files 43 does not.
        def get_file_items_full(self, provider, *arguments):
            self.provider = provider
            return self.view.selection_items(arguments[-1])

        def get_background_items_full(self, provider, *arguments):
            self.provider = provider
            return self.view.background_items(arguments[-1])

        def _update_menus(self):
            if self.provider:
                _api.MenuProvider.emit_items_updated_signal(self.provider)
