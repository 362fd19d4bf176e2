"""Larder's integration with Linux desktops. See docs/design/desktop.md.

This package shows the state of a device and runs its commands. It decides nothing itself.
"""
