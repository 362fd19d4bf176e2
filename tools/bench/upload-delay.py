#!/usr/bin/env python3
"""Measures what a large upload does to other work, on a line of 10 Mbit/s whose queue holds a second:

    sudo tools/bench/upload-delay.py LARDER [cubic|bbr]

A device, a router and a server each get a network namespace. While a mount or `larder sync --watch` uploads
a video, this reports the share of the line, the delay of pings, and how long small changes take.
"""

import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

LARDER = os.path.abspath(sys.argv[1])
CONGESTION_CONTROL = sys.argv[2] if sys.argv[2:] else "cubic"
SERVER = "10.99.2.2"
PASSWORD = "a password for the benchmark"
BYTES_PER_S = 10e6 / 8
HOSTS = ["device", "router", "server"]


def command(host, script):
    environment = [f"HOME={top}/{host}", f"LARDER={LARDER}", f"LARDER_ADMIN_PASSWORD={PASSWORD}"]
    return ["nsenter", f"--net=/run/netns/larder-{host}", "env", *environment, "sh", "-ec", script]


def run(host, script):
    return subprocess.run(command(host, script), check=True, stdout=subprocess.PIPE, text=True).stdout


def connect():
    for host in HOSTS:
        (top / host).mkdir()
        subprocess.run(["ip", "netns", "add", f"larder-{host}"], check=True)
    for number, host in [(1, "device"), (2, "server")]:
        run("router", f"""ip link add to-{host} up type veth peer line netns larder-{host}
            ip address add 10.99.{number}.1/24 dev to-{host}""")
        run(host, f"""ip link set lo up; ip link set line up; ip address add 10.99.{number}.2/24 dev line
            ip route add default via 10.99.{number}.1 congctl {CONGESTION_CONTROL}""")
    run("router", """sysctl -w net.ipv4.ip_forward=1
        tc qdisc add dev to-server root tbf rate 10mbit burst 16kb latency 1s""")


def sent_bytes():
    return int(re.search(r"Sent (\d+)", run("router", "tc -s qdisc show dev to-server"))[1])


def seconds_until(is_done):
    start = time.monotonic()
    while not is_done() and time.monotonic() < start + 10:
        time.sleep(0.02)
    return f"{time.monotonic() - start:.1f} s" if is_done() else "over 10 s"


def measure_line(label):
    time.sleep(4)
    start, before = time.monotonic(), sent_bytes()
    pings = run("device", f"ping -i 0.05 -w 10 {SERVER}")
    share = (sent_bytes() - before) / (time.monotonic() - start) / BYTES_PER_S
    delays = statistics.quantiles(map(float, re.findall(r"time=([\d.]+)", pings)), n=20)
    print(f"{label}: {share:.0%} of the line, delay {delays[9]:.0f} ms, 95th percentile {delays[18]:.0f} ms")


def measure_changes(local, remote):
    (local / "letter").write_text("new")
    print("  save:", seconds_until((remote / "letter").exists))
    (local / "letter").rename(local / "moved")
    print("  move:", seconds_until((remote / "moved").exists))
    (local / "moved").unlink()
    print("  deletion:", seconds_until(lambda: not (remote / "moved").exists()))
    (remote / "reply").write_text("new")
    print("  receiving:", seconds_until((local / "reply").exists))


def main():
    connect()
    ready = run("server", f"$LARDER up --daemon --json --listen {SERVER}:8443")
    fingerprint = re.search(r'"fingerprint": ?"([^"]+)"', ready)[1]
    url = f"https://{SERVER}:8443"
    run("device", f"""echo $LARDER_ADMIN_PASSWORD | $LARDER login {url} --password-stdin --fingerprint {fingerprint}
        mkdir ~/synced; $LARDER sync ~/synced home/synced; $LARDER mount {url} ~/mount --daemon""")
    project = top / "server/Larder/home"

    (top / "device/synced/video.mp4").write_bytes(os.urandom(80 << 20))
    watch = subprocess.Popen(command("device", "exec $LARDER sync --watch ~/synced home/synced >/dev/null"))
    measure_line("sync --watch")
    measure_changes(top / "device/synced", project / "synced")
    watch.kill()

    (top / "device/mount/home/video.mp4").write_bytes(os.urandom(80 << 20))
    measure_line("mount")
    measure_changes(top / "device/mount/home", project)
    run("device", "$LARDER limit ~/mount --up off")
    measure_line("mount, --up off")


with tempfile.TemporaryDirectory() as folder:
    top = Path(folder)
    try:
        main()
    finally:
        for host in HOSTS:
            subprocess.run(f"ip netns pids larder-{host} | xargs -r kill -9; ip netns del larder-{host}", shell=True)
        subprocess.run(["umount", "--lazy", "--quiet", top / "device/mount", top / "server/Larder"])
