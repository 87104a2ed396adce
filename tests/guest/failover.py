#!/usr/bin/env python3
"""Runs a program as three nodes, and checks that its actor fails over. Usage: failover.py PROGRAM

The actor prints `started`, `stopped gracefully` and `dropped`, or `overlap` if another process still runs it.
"""

import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

PATIENCE_SECONDS = 120
QUIET_SECONDS = 30
# For both remaining nodes together. A busy machine adds lines about leases.
LINES_MAX = 50


class Node:
    def __init__(self, name, address, seeds, folder):
        self.name = name
        self.folder = folder
        self.settings = {
            "NODE_ID": name,
            "TUMEN_LISTEN": address,
            "HTTP_ADDR": free_address(),
            "TUMEN_HTTP_OPEN": "true",
            "TUMEN_JOIN": seeds,
            "TUMEN_BOOTSTRAP_EXPECT": "3",
            "TUMEN_DATA_DIR": str(folder / name),
            "TUMEN_PARTITIONS": "4",
            "TUMEN_LEASE": "3s",
            "XDG_STATE_HOME": str(folder / "state"),
        }
        self.start()

    def start(self):
        with self.file("out").open("a") as output, self.file("log").open("a") as log:
            self.process = subprocess.Popen(
                [PROGRAM], cwd=self.folder, env=os.environ | self.settings, stdout=output, stderr=log
            )

    def file(self, extension):
        return self.folder / f"{self.name}.{extension}"

    def lines(self, extension):
        return self.file(extension).read_text().splitlines()

    def sees_three_voters(self):
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        url = f"http://{self.settings['HTTP_ADDR']}"
        try:
            direct.open(f"{url}/ready?replicas=all", timeout=10).close()
            with direct.open(f"{url}/cluster", timeout=10) as response:
                return sum(node["votes"] for node in json.load(response)["nodes"]) == 3
        except OSError:
            return False

    def runs_actor(self):
        return self.process.poll() is None and self.lines("out")[-1:] == ["started"]


def free_address():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


def wait_until(what, condition):
    begun = time.monotonic()
    while not (result := condition()):
        if time.monotonic() - begun > PATIENCE_SECONDS:
            raise TimeoutError(f"timed out waiting until {what}")
        time.sleep(0.05)
    print(f"{PROGRAM.name}: {what} after {time.monotonic() - begun:.1f} s", flush=True)
    return result


def wait_for_host(nodes, what):
    return wait_until(what, lambda: next(filter(Node.runs_actor, nodes), None))


def wait_for_voters(nodes):
    wait_until("all nodes are ready and vote", lambda: all(map(Node.sees_three_voters, nodes)))


def check_faults(nodes):
    wait_for_voters(nodes)
    host = wait_for_host(nodes, "the actor runs")

    # A node that loses its majority must drop the actor, although its process keeps running.
    others = [node for node in nodes if node is not host]
    for node in others:
        node.process.send_signal(signal.SIGSTOP)
    wait_until("the isolated node has dropped it", lambda: host.lines("out")[-1] == "dropped")
    for node in others:
        node.process.send_signal(signal.SIGCONT)
    wait_for_voters(nodes)
    host = wait_for_host(nodes, "it runs again")

    host.process.terminate()
    assert host.process.wait(PATIENCE_SECONDS) == 0
    assert host.lines("out")[-2:] == ["stopped gracefully", "dropped"]
    wait_for_host(nodes, "it has survived a graceful stop")
    host.start()
    wait_for_voters(nodes)

    host = wait_for_host(nodes, "it still runs")
    host.process.kill()
    host.process.wait()
    wait_for_host(nodes, "it has survived a kill")


def check_quiet_logs(nodes):
    before = [len(node.lines("log")) for node in nodes]
    time.sleep(QUIET_SECONDS)
    lines = [line for node, start in zip(nodes, before, strict=True) for line in node.lines("log")[start:]]
    print(f"{PROGRAM.name}: {len(lines)} log lines in {QUIET_SECONDS} s with a dead node")
    assert len(lines) <= LINES_MAX


def main(folder):
    addresses = [free_address() for _ in range(3)]
    nodes = [Node(f"node-{at}", address, ",".join(addresses), folder) for at, address in enumerate(addresses, 1)]
    try:
        check_faults(nodes)
        check_quiet_logs(nodes)
        assert not any("overlap" in node.lines("out") for node in nodes)
    except BaseException:
        for node in nodes:
            print(f"--- {node.name}: {node.lines('out')}", *node.lines("log")[-40:], sep="\n")
        raise
    finally:
        for node in nodes:
            node.process.kill()
            node.process.wait()


PROGRAM = Path(sys.argv[1]).resolve()
with tempfile.TemporaryDirectory() as temporary:
    main(Path(temporary))
