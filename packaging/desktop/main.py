"""Runs the agent, the launcher's window or one action. `larder admin desktop run` starts this script."""

import sys

from gi.repository import GLib

GLib.set_prgname("larder")

# GTK parses the arguments when it is imported, and fails on a file name that is not UTF-8.
action, *arguments = sys.argv[1:]
del sys.argv[1:]

# The imports are conditional, because the agent runs all day and has no use for GTK.
if action == "agent":
    from larder_desktop.agent import Agent

    sys.exit(Agent().run([]))
elif action == "window":
    from larder_desktop.launcher import Launcher

    sys.exit(Launcher().run([]))
else:
    from larder_desktop import actions

    sys.exit(actions.run(action, arguments))
