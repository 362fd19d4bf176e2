"""The dialogs of the actions. Each function blocks until the user has answered.

The first line of a `message` is its heading.
"""

import gi

gi.require_version("Gdk", "3.0")
gi.require_version("Gtk", "3.0")

from gi.repository import Gdk, Gio, Gtk, Pango  # noqa: E402

from .texts import has_text, text  # noqa: E402


class Canceled(Exception):
    """The user has canceled the action."""


def ask(message, buttons, widgets=(), default="cancel"):
    """Returns the one of `buttons` that the user chooses. Raises `Canceled` if there is none."""
    choice = _run(message, ["cancel", *buttons], widgets, default)
    if choice == "cancel":
        raise Canceled
    return choice


def tell(message, details=""):
    _run(message, ["close"], [_label(details)] if details else [], "close")


def offer(message, details, action):
    """Like `tell`, with a button for `action`. Returns true if the user chooses that button."""
    return _run(message, ["close", action], [_label(details)], "close") == action


def ask_password(message, needs_code):
    """Returns the password and the second factor, or None if the user prefers the browser."""
    password = Gtk.EntryBuffer()
    code = Gtk.EntryBuffer()
    fields = [_field("password", password, visibility=False)]
    if needs_code:
        fields.append(_field("code", code))

    if ask(message, ["browser", "continue"], fields, default="continue") == "browser":
        return None
    return password.get_text(), code.get_text()


def copy(message, content):
    """Shows `content`, and puts it on the clipboard."""
    clipboard = Gtk.Clipboard.get(Gdk.SELECTION_CLIPBOARD)
    clipboard.set_text(content, -1)

    # On Wayland, only the window that has the focus may set the clipboard.
    _run(message, ["close"], [_label(content)], "close", on_focus=lambda: clipboard.set_text(content, -1))
    clipboard.store()


def file_link(label, path):
    """Returns a widget that opens a file."""
    link = Gtk.LinkButton(label=label, uri=Gio.File.new_for_path(path).get_uri())
    # The tooltip would show the escaped URI, and cover the buttons below.
    link.set_has_tooltip(False)
    return link


def _label(content):
    return Gtk.Label(
        label=content, selectable=True, wrap=True, wrap_mode=Pango.WrapMode.WORD_CHAR, max_width_chars=60
    )


def _field(name, buffer, **properties):
    entry = Gtk.Entry(buffer=buffer, activates_default=True, hexpand=True, **properties)
    row = Gtk.Box(spacing=12)
    row.add(Gtk.Label(label=text(f"field.{name}"), mnemonic_widget=entry, width_chars=10, xalign=1))
    row.add(entry)
    return row


def _run(message, buttons, widgets, default, on_focus=lambda: None):
    """Returns the chosen button. Closing the dialog chooses the first one."""
    heading, _, body = message.partition("\n")
    dialog = Gtk.MessageDialog(
        title="Larder", icon_name="larder", text=heading, secondary_text=body or None, skip_taskbar_hint=False
    )
    dialog.set_position(Gtk.WindowPosition.CENTER)
    dialog.connect("focus-in-event", lambda *_: on_focus())

    for widget in widgets:
        dialog.get_message_area().add(widget)
        widget.show_all()
    for index, button in enumerate(buttons):
        kind = "button" if has_text(f"button.{button}") else "action"
        dialog.add_button(text(f"{kind}.{button}"), index)
    dialog.set_default_response(buttons.index(default))

    response = dialog.run()
    dialog.destroy()
    Gdk.Display.get_default().flush()
    return buttons[max(response, 0)]
