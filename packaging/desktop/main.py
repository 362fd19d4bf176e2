"""Runs the agent or one action. `larder admin desktop run` starts this script."""

import sys

from gi.repository import GLib

GLib.set_prgname("larder")

# The imports are conditional, because the agent runs all day and has no use for GTK.
if sys.argv[1] == "agent":
    from larder_desktop.agent import Agent

    sys.exit(Agent().run([]))
else:
    from larder_desktop import actions

    sys.exit(actions.run(sys.argv[1], sys.argv[2:]))
