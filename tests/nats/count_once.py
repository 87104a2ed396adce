"""Three processes of examples/nats count 100,000 orders through a `kill -9`, a rolling deploy and resizes.

`.ci/nats` runs this in a network namespace of its own. The amounts are random, so a lost order and a repeated one don't
cancel out in the sum.
"""

import json
import os
import random
import secrets
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

SUBJECTS = 12
NODES = (1, 2, 3)
TOKEN = secrets.token_hex(32)
ORDERS = 100_000
BATCH_LEN = 50
PATIENCE_S = 60


def wait_until(what, find_obstacle):
    """Waits until the function returns no obstacle."""
    deadline = time.monotonic() + PATIENCE_S
    while True:
        try:
            obstacle = find_obstacle()
        except OSError as error:
            obstacle = error
        if not obstacle:
            return
        if time.monotonic() > deadline:
            raise AssertionError(f"waited {PATIENCE_S} s until {what}: {obstacle}")
        time.sleep(0.1)


class Publisher:
    """Speaks the text protocol of NATS, and remembers the totals of the orders that the stream has stored."""

    def __init__(self):
        self.socket = socket.create_connection(("127.0.0.1", 4222), timeout=PATIENCE_S)
        self.replies = self.socket.makefile("rb")
        self.socket.sendall(b'CONNECT {"verbose":false}\r\nSUB stored 1\r\n')
        self.random = random.Random(1)
        self.totals = [{"orders": 0, "cents": 0, "unreadable": 0} for _ in range(SUBJECTS)]

    def count(self):
        return sum(totals["orders"] for totals in self.totals)

    def publish_batch(self):
        orders = [(self.random.randrange(SUBJECTS), self.random.randrange(1 << 40)) for _ in range(BATCH_LEN)]
        self.publish(orders)
        for subject, cents in orders:
            self.totals[subject]["orders"] += 1
            self.totals[subject]["cents"] += cents

    def publish_unreadable(self):
        self.publish([(0, "tea")])
        self.totals[0]["unreadable"] += 1

    def publish(self, records):
        lines = (f"PUB orders.{subject} stored {len(str(body))}\r\n{body}\r\n" for subject, body in records)
        self.socket.sendall("".join(lines).encode())
        for _ in records:
            reply = self.read_reply()
            assert "error" not in reply, reply

    def read_reply(self):
        while True:
            line = self.replies.readline()
            assert line and not line.startswith(b"-ERR"), f"NATS has ended the connection: {line}"
            if line.startswith(b"PING"):
                self.socket.sendall(b"PONG\r\n")
            elif line.startswith(b"MSG"):
                return json.loads(self.replies.readline())


class Cluster:
    def __init__(self, program, folder):
        self.program = program
        self.folder = folder
        self.processes = {}

    def start(self, node):
        settings = {
            "NODE_ID": f"node-{node}",
            "TUMEN_LISTEN": f"127.0.0.1:710{node}",
            "HTTP_ADDR": f"127.0.0.1:810{node}",
            "TUMEN_DATA_DIR": str(self.folder / f"data-{node}"),
            "TUMEN_HTTP_TOKEN": TOKEN,
            "XDG_STATE_HOME": str(self.folder / "state"),
        }
        if node != 1:
            settings["TUMEN_JOIN"] = "127.0.0.1:7101"
        with (self.folder / f"node-{node}.log").open("a") as log:
            self.processes[node] = subprocess.Popen([self.program], env=os.environ | settings, stderr=log)

    def kill(self, node):
        process = self.processes.pop(node)
        process.kill()
        process.wait()

    def stop(self, node):
        process = self.processes.pop(node)
        process.terminate()
        assert process.wait(PATIENCE_S) == 0, f"node-{node} has ended with {process.returncode}"

    def ask(self, method, path, body=None, node=None):
        url = f"http://127.0.0.1:810{node or min(self.processes)}{path}"
        request = urllib.request.Request(url, body and json.dumps(body).encode(), method=method)
        request.add_header("Authorization", f"Bearer {TOKEN}")
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=20) as response:
            return json.load(response)

    def totals(self):
        return [self.ask("POST", f"/entities/subject/orders.{subject}/totals") for subject in range(SUBJECTS)]

    def shards_by_node(self):
        shards = self.ask("GET", "/cluster/shards/orders")["shards"]
        return Counter(shard["node"] for shard in shards if shard["status"] == "running")

    def wait_until_even(self, count):
        def find_obstacle():
            shards = self.shards_by_node()
            counts = [shards[f"node-{node}"] for node in self.processes]
            is_even = sum(counts) == count and max(counts) - min(counts) <= 1
            return None if is_even else f"they are {dict(shards)}"

        wait_until(f"{count} shards are even", find_obstacle)

    def wait_until_healthy(self):
        def find_obstacle():
            reports = [self.ask("GET", "/health/cluster", node=node) for node in self.processes]
            return [report for report in reports if report["status"] != "healthy"]

        wait_until("the cluster is healthy", find_obstacle)


def kill_one(cluster):
    cluster.kill(1)
    cluster.wait_until_even(SUBJECTS)
    cluster.start(1)
    cluster.wait_until_healthy()
    cluster.wait_until_even(SUBJECTS)


def deploy(cluster):
    for node in NODES:
        cluster.stop(node)
        cluster.start(node)
        cluster.wait_until_healthy()
    cluster.wait_until_even(SUBJECTS)


def resize(cluster, count):
    cluster.ask("PUT", "/cluster/shards/orders", {"count": count})
    cluster.wait_until_even(count)


def publish_until(publisher, count, has_ended):
    """Publishes ever more slowly while the fault lasts, so that orders are left for its end. Then it sends the rest."""
    while publisher.count() < count:
        publisher.publish_batch()
        has_ended.wait(min(0.2, 100 / (count - publisher.count() + 1)))


def count_during(what, fault, cluster, publisher):
    before = publisher.count()
    has_ended = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        publishing = pool.submit(publish_until, publisher, before + ORDERS // 4, has_ended)
        try:
            wait_until("orders flow", lambda: sum(it["orders"] for it in cluster.totals()) <= before)
            begun = time.monotonic()
            flowed = -publisher.count()
            fault()
            flowed += publisher.count()
            took = time.monotonic() - begun
        finally:
            has_ended.set()
        publishing.result()

    def find_obstacle():
        pairs = enumerate(zip(cluster.totals(), publisher.totals, strict=True))
        return [f"orders.{subject} has {found}, not {wanted}" for subject, (found, wanted) in pairs if found != wanted]

    wait_until(f"each order has counted once after {what}", find_obstacle)
    assert flowed > 0, f"no order was published during {what}"
    shards = dict(sorted(cluster.shards_by_node().items()))
    print(f"{what}: {took:.1f} s, {flowed} orders meanwhile; {publisher.count()} counted once; shards {shards}")


def run(cluster):
    wait_until("NATS listens", lambda: socket.create_connection(("127.0.0.1", 4222)).close())
    for node in NODES:
        cluster.start(node)
    cluster.wait_until_healthy()
    cluster.wait_until_even(SUBJECTS)

    publisher = Publisher()
    publisher.publish_unreadable()
    count_during("kill -9", lambda: kill_one(cluster), cluster, publisher)
    count_during("a rolling deploy", lambda: deploy(cluster), cluster, publisher)
    # A shard has two or three subjects, and then one or none.
    count_during("a resize to 5", lambda: resize(cluster, 5), cluster, publisher)
    count_during("a resize to 16", lambda: resize(cluster, 16), cluster, publisher)
    assert publisher.count() == ORDERS


def main():
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        options = ["--jetstream", "--addr", "127.0.0.1", "--store_dir", folder, "--log", folder / "nats.log"]
        server = subprocess.Popen(["nats-server", *options])
        cluster = Cluster(sys.argv[1], folder)
        try:
            run(cluster)
        except BaseException:
            for log in sorted(folder.glob("*.log")):
                print(f"==> {log.name}", *log.read_text().splitlines()[-60:], sep="\n")
            raise
        finally:
            for process in [*cluster.processes.values(), server]:
                process.kill()
                process.wait()


if __name__ == "__main__":
    main()
