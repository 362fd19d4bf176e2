#!/usr/bin/env python3
"""Measures what a server's outgoing traffic does to its household, on an uplink of 10 Mbit/s whose queue holds a
second:

    sudo tools/bench/download-delay.py LARDER [cubic|bbr]

The server, a laptop at home, the router and two machines outside each get a network namespace. During downloads
from outside and a backup to S3, this reports the share of the line, the delay of pings, and the speed at home.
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
PASSWORD = "a password for the benchmark"
BYTES_PER_S = 10e6 / 8
SERVER = "10.99.1.2"
# The addresses outside are reserved for documentation by RFC 5737.
NETWORKS = {"server": "10.99.1", "laptop": "10.99.2", "outside": "203.0.113"}
OUTSIDE = ["203.0.113.2", "203.0.113.3"]
HOSTS = ["router", *NETWORKS]
CURL = f"curl -fsSk --noproxy '*' -u 'admin:{PASSWORD}'"
FILM = f"https://{SERVER}:8443/dav/home/film"
BUCKET = """
import http.server
objects = {}
class Bucket(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def answer(self):
        name = self.path.split("?")[0]
        if self.command == "PUT":
            objects[name] = self.rfile.read(int(self.headers["content-length"]))
        body = objects.get(name, b"<Error><Code>NoSuchKey</Code></Error>") if self.command == "GET" else b""
        self.send_response(200 if name in objects else 404)
        self.send_header("content-length", len(body))
        self.end_headers()
        self.wfile.write(body)
    do_DELETE = do_GET = do_PUT = answer
    def log_message(self, *_):
        pass
http.server.ThreadingHTTPServer(("", 9000), Bucket).serve_forever()
"""


def command(host, script):
    environment = [f"HOME={top}/{host}", f"LARDER={LARDER}", f"LARDER_ADMIN_PASSWORD={PASSWORD}", "no_proxy=*"]
    credentials = ["AWS_ACCESS_KEY_ID=id", "AWS_SECRET_ACCESS_KEY=secret"]
    return ["nsenter", f"--net=/run/netns/larder-{host}", "env", *environment, *credentials, "sh", "-ec", script]


def run(host, script):
    return subprocess.run(command(host, script), check=True, stdout=subprocess.PIPE, text=True).stdout


def connect():
    for host in HOSTS:
        (top / host).mkdir()
        subprocess.run(["ip", "netns", "add", f"larder-{host}"], check=True)
    for host, network in NETWORKS.items():
        run("router", f"""ip link add to-{host} up type veth peer line netns larder-{host}
            ip address add {network}.1/24 dev to-{host}""")
        run(host, f"""ip link set lo up; ip link set line up; ip address add {network}.2/24 dev line
            ip route add default via {network}.1 congctl {CONGESTION_CONTROL}""")
    run("outside", f"ip address add {OUTSIDE[1]}/24 dev line")
    run("router", """sysctl -w net.ipv4.ip_forward=1
        tc qdisc add dev to-outside root tbf rate 10mbit burst 16kb latency 1s""")


def sent_bytes():
    return int(re.search(r"Sent (\d+)", run("router", "tc -s qdisc show dev to-outside"))[1])


def measure(label):
    time.sleep(4)
    start, before = time.monotonic(), sent_bytes()
    pings = run("laptop", f"ping -i 0.05 -w 15 {OUTSIDE[0]}")
    share = (sent_bytes() - before) / (time.monotonic() - start) / BYTES_PER_S
    delays = statistics.quantiles(map(float, re.findall(r"time=([\d.]+)", pings)), n=20)
    at_home = float(run("laptop", f"{CURL} -o /dev/null -w '%{{speed_download}}' {FILM}"))
    print(f"{label}: {share:.0%} of the line, delay {delays[9]:.0f} ms, 95th percentile {delays[18]:.0f} ms, "
          f"{at_home / 1e6:.0f} MB/s at home", flush=True)


def measure_downloads(label, addresses):
    downloads = []
    for address in addresses:
        downloads.append(subprocess.Popen(command("outside", f"exec {CURL} --interface {address} -o /dev/null {FILM}")))
        time.sleep(0.5)
    measure(label)
    for download in downloads:
        download.kill()
    time.sleep(4)


def main():
    connect()
    (top / "bucket.py").write_text(BUCKET)
    subprocess.Popen(command("outside", f"exec python3 {top}/bucket.py"))
    (top / "film").write_bytes(os.urandom(100 << 20))
    up = f"$LARDER up --daemon --no-mount --listen {SERVER}:8443"
    run("server", up)
    run("laptop", f"{CURL} -T {top}/film {FILM}")

    measure("idle")
    measure_downloads("one download", OUTSIDE[:1])
    measure_downloads("six downloads by two clients", OUTSIDE * 3)
    run("server", "$LARDER limit --down off")
    measure_downloads("one download, --down off", OUTSIDE[:1])
    run("server", "$LARDER limit --down 1MiB/s --lan exempt")
    measure_downloads("one download, --down 1MiB/s --lan exempt", OUTSIDE[:1])

    run("server", "$LARDER limit --down auto --lan limited; $LARDER stop")
    run("server", f"{up} --backup 's3://bucket/home?endpoint=http://{OUTSIDE[0]}:9000'")
    measure("first backup")
    measure_downloads("first backup and a download", OUTSIDE[1:])


with tempfile.TemporaryDirectory() as folder:
    top = Path(folder)
    try:
        main()
    finally:
        for host in HOSTS:
            subprocess.run(f"ip netns pids larder-{host} | xargs -r kill -9; ip netns del larder-{host}", shell=True)
