"""Times /cluster/resources beside peerage's own list, for 5,000 VMs that three mocks of libvirt report.

Usage, as root: unshare --net python3 tests/proxmox/benchmark.py BINARY
"""

import http.client
import json
import socketserver
import ssl
import statistics
import struct
import subprocess
import sys
import tempfile
import threading
import time
import uuid

GET_XML, GET_STATE, LIST = 14, 212, 273
COUNTS = (1667, 1667, 1666)
ROUNDS = 21


def text(value):
    return struct.pack(">I", len(value)) + value.encode() + bytes(-len(value) % 4)


class Libvirt(socketserver.StreamRequestHandler):
    def handle(self):
        while length := self.rfile.read(4):
            call = self.rfile.read(struct.unpack(">I", length)[0] - 4)
            program, _, procedure, _, serial, _ = struct.unpack(">6I", call[:24])
            body = bytes(8)
            if procedure == LIST and call[28:32] == bytes(4):
                count = struct.pack(">I", len(self.server.domains))
                body = count + b"".join(self.server.domains) + count
            elif procedure == GET_STATE:
                body = struct.pack(">2I", 5, 0)
            elif procedure == GET_XML:
                body = text("<memory unit='KiB'>65536</memory><vcpu placement='static'>2</vcpu>")
            self.wfile.write(struct.pack(">7I", 28 + len(body), program, 1, procedure, 1, serial, 0) + body)


def start_agent(folder, number, *options):
    server = socketserver.ThreadingUnixStreamServer(f"{folder}/libvirt{number}", Libvirt)
    server.daemon_threads = True
    server.domains = [text(f"vm-{number}-{index}") + uuid.uuid4().bytes + bytes(4) for index in range(COUNTS[number])]
    threading.Thread(target=server.serve_forever, daemon=True).start()
    with open(f"{folder}/{number}.toml", "w") as config:
        config.write(f'helper = "{folder}/none"\nmirror = "{folder}/mirror{number}"\n')
        config.write(f'credentials = "{folder}/credentials{number}"\n[guests]\nlibvirt = "{server.server_address}"\n')
    place = ["--config", config.name, "--data-dir", f"{folder}/data{number}", "--socket", f"{folder}/socket{number}"]
    network = ["--name", f"pve-{number}", "--listen", f"127.0.0.{number + 1}:4747"]
    return subprocess.Popen([sys.argv[1], "agent", *place, *network, *options])


def retry(attempt):
    deadline = time.monotonic() + 60
    while True:
        try:
            return attempt()
        except (AssertionError, OSError, subprocess.CalledProcessError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.5)


def measure(port, path, authorization):
    connection = http.client.HTTPSConnection("127.0.0.1", port, context=ssl._create_unverified_context())
    connection.connect()
    begun = time.perf_counter()
    connection.request("GET", path, headers={"Authorization": authorization})
    body = connection.getresponse().read()
    seconds = time.perf_counter() - begun
    rows = json.loads(body)
    assert len(rows if isinstance(rows, list) else rows.get("data") or []) >= sum(COUNTS), body[:300]
    return seconds


def spread(values):
    return f"{statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})"


def compare(folder, agents):
    def cli(*arguments):
        command = [sys.argv[1], "--socket", f"{folder}/socket0", *arguments]
        return subprocess.run(command, check=True, capture_output=True, text=True, input="quiet harbour 3 boats").stdout

    agents.append(start_agent(folder, 0))
    retry(lambda: cli("create", "north"))
    agents.extend(start_agent(folder, number, "--join", cli("invite").strip()) for number in (1, 2))
    cli("user", "add", "ada", "--password-stdin")
    cli("grant", "add", "--user", "ada", "--role", "Administrator", "/")
    cli("settings", "set", "options", "proxmox_api=true")
    token = json.loads(cli("token", "add", "ada", "lists", "--json"))
    requests = [(4748, "/api/v1/guests", f"Bearer {token['token']}")] + [
        (8006, f"/api2/json/cluster/resources{query}", f"PVEAPIToken={token['proxmox']}") for query in ("?type=vm", "")
    ]
    retry(lambda: [measure(*request) for request in requests])
    rounds = [[measure(*request) for request in requests] for _ in range(ROUNDS)]
    for column, (_, path, _) in enumerate(requests):
        times = spread([1000 * row[column] for row in rounds])
        print(f"| `{path}` | {times} | {spread([row[column] / row[0] for row in rounds])} |")


subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
with tempfile.TemporaryDirectory() as temporary:
    running = []
    try:
        compare(temporary, running)
    finally:
        for agent in running:
            agent.terminate()
            agent.wait()
