"""Adds a drive to the sidebar of Dolphin. The other file managers list mounts by themselves."""

import html
import os
from pathlib import Path

from gi.repository import Gio, GLib

# How often to check whether KDE has created its list of places, in seconds.
RETRY_DELAY = 10
BOOKMARK = """ <bookmark href="{uri}">
  <title>{title}</title>
  <info><metadata owner="http://freedesktop.org"><bookmark:icon name="larder"/></metadata></info>
 </bookmark>
</xbel>"""


def add_place(folder):
    """Adds `folder` to KDE's places, unless it is there."""
    places = Path(GLib.get_user_data_dir(), "user-places.xbel")
    if not places.exists():
        # If the file existed before Dolphin's first start, Dolphin would leave out the usual places.
        if GLib.find_program_in_path("dolphin"):
            GLib.timeout_add_seconds(RETRY_DELAY, add_place, folder)
        return

    uri = html.escape(Gio.File.new_for_path(folder).get_uri())
    xml = places.read_text(encoding="utf-8")
    if f'href="{uri}"' not in xml and "xmlns:bookmark=" in xml:
        title = html.escape(GLib.filename_display_name(os.path.basename(folder)))
        xml = xml.replace("</xbel>", BOOKMARK.format(uri=uri, title=title))
        GLib.file_set_contents(str(places.resolve()), xml.encode())
