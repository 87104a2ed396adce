"""The example `checkout` on three nodes with disks. After each fault, its tables in Postgres equal its entities."""

import itertools
import json
import os
import re
import signal
import subprocess
import unittest
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from servers import ENVIRONMENT, FOLDER, Postgres, Process, create_certificates, wait_for

PROGRAMS = Path(os.environ["TARGET_DIR"], "debug")
SOURCE = Path(__file__).resolve().parents[2] / "examples/checkout.rs"
PORT = 5460
DATABASE_URL = f"postgres://plain@127.0.0.1:{PORT}/postgres?sslmode=disable"
NODES = range(3)
# The first node generates it.
TOKEN_FILE = FOLDER / ".local/state/tumen/token"


def address(number):
    return f"http://127.0.0.1:{8600 + number}"


def start_node(number):
    variables = {
        "NODE_ID": f"node-{number}",
        "TUMEN_LISTEN": f"127.0.0.1:{7600 + number}",
        "HTTP_ADDR": address(number).removeprefix("http://"),
        "TUMEN_DATA_DIR": str(FOLDER / f"checkout-{number}"),
        "TUMEN_PARTITIONS": "8",
        "TUMEN_LEASE": "3s",
    }
    if number > 0:
        variables["TUMEN_JOIN"] = "127.0.0.1:7600"
    return Process(f"checkout-{number}", [PROGRAMS / "examples/checkout"], variables)


class Checkout(unittest.TestCase):
    def setUp(self):
        create_certificates()
        self.database = Postgres("shop", PORT)
        self.addCleanup(self.database.kill)
        tables = " ".join(re.findall(r"//! (CREATE TABLE .*)", SOURCE.read_text()))
        # A database that forgets what it has confirmed would fall behind for good.
        role = "CREATE ROLE plain LOGIN SUPERUSER; ALTER ROLE plain SET synchronous_commit = on;"
        self.database.sql(f"{role} {tables}")

        self.nodes = [start_node(number) for number in NODES]
        for node in self.nodes:
            self.addCleanup(node.kill)
        self.requests = itertools.count()
        self.wait_for_health()

    def ask(self, path, message=None):
        """Repeats a request through the nodes in turn, with one idempotency key, until it has the status 200."""
        headers = {"content-type": "application/json", "idempotency-key": f"request-{next(self.requests)}"}
        body = None if message is None else json.dumps(message).encode()
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        is_query = message is None or path.endswith("/outcome")

        def attempt():
            url = address(next(self.requests) % len(NODES)) + path
            request = urllib.request.Request(url, body, {} if is_query else headers)
            request.add_header("authorization", f"Bearer {TOKEN_FILE.read_text().strip()}")
            try:
                with opener.open(request, timeout=20) as reply:
                    return reply.status == 200 and [reply.read().decode()]
            except urllib.error.HTTPError as error:
                raise OSError(error.read().decode()) from None

        return wait_for(path, attempt)[0]

    def tumen(self, *words):
        words = [PROGRAMS / "tumen", *words, "--http", address(0)]
        ended = subprocess.run(words, env=ENVIRONMENT, cwd=FOLDER, capture_output=True, text=True, timeout=120)
        self.assertEqual(ended.returncode, 0, ended)
        return ended.stdout

    def wait_for_health(self):
        def is_whole():
            is_healthy = json.loads(self.ask("/health/cluster"))["status"] == "healthy"
            return is_healthy and len(json.loads(self.ask("/partitions/stats"))["partitions_per_node"]) == len(NODES)

        wait_for("a healthy cluster", is_whole)

    def order(self, key):
        item = "jam" if key % 10 == 0 else "tea"
        self.ask(f"/entities/order/{key}/place", {"item": item, "cents": 100 + key})
        outcome = json.loads(self.ask(f"/entities/order/{key}/outcome", {}))
        self.assertEqual(outcome, "Cancelled" if item == "jam" else "Shipped")

    def order_during(self, keys, fault=lambda: None):
        with ThreadPoolExecutor(4) as customers:
            orders = [customers.submit(self.order, key) for key in keys]
            orders[len(orders) // 3].result()
            fault()
            for order in orders:
                order.result()

    def erase(self, keys):
        for key in keys:
            self.ask(f"/entities/order/{key}/erase", {})

    def deploy_projections(self):
        for node in self.nodes:
            node.kill(signal.SIGTERM)
            node.variables["DATABASE_URL"] = DATABASE_URL
            node.start()
            self.wait_for_health()

    def crash(self, number):
        self.nodes[number].kill()
        self.nodes[number].start()

    def entities(self, kind):
        lines = [json.loads(line) for line in self.ask(f"/state/entities/{kind}").splitlines()]
        return {line["key"]: line["state"] for line in lines if "key" in line}

    def assert_tables_equal_entities(self, orders):
        self.wait_for_health()
        wait_for("the projections", lambda: self.tumen("status").count("has caught up") == 2)

        rows = "SELECT json_object_agg(key, json_build_object('item', item, 'cents', cents, 'status', status))"
        table = json.loads(self.database.sql(f"{rows} FROM orders WHERE status IS NOT NULL"))
        self.assertEqual(table, self.entities("order"))
        self.assertEqual(len(table), orders)

        rows = "SELECT json_object_agg(item, json_build_object('left', count))"
        table = json.loads(self.database.sql(f"{rows} FROM stock WHERE count IS NOT NULL"))
        self.assertEqual(table, self.entities("stock"))

    def test_the_tables_equal_the_entities(self):
        self.ask("/entities/stock/tea/supply", {"count": 1000})
        self.order_during(range(30))
        # This entity loses its first events before the projection exists.
        with ThreadPoolExecutor(4) as suppliers:
            list(suppliers.map(lambda _: self.ask("/entities/stock/rice/supply", {"count": 1}), range(1100)))

        self.order_during(range(30, 60), self.deploy_projections)
        self.assert_tables_equal_entities(60)
        self.tumen("backup", "checkout-backup")

        self.order_during(range(60, 90), lambda: self.crash(1))
        self.erase(range(10))
        self.assert_tables_equal_entities(80)

        self.order_during(range(90, 120), self.database.kill)
        self.erase([*range(10, 15), *range(110, 120)])
        self.order_during(range(5, 12), lambda: self.crash(2))
        wait_for("the failures", lambda: "FAILING" in self.tumen("status"))
        self.database.start()
        self.assert_tables_equal_entities(102)

        self.order_during(range(120, 150), lambda: [self.crash(number) for number in NODES])
        self.assert_tables_equal_entities(132)

        self.tumen("restore", "checkout-backup", "--replace", "--yes")
        self.assert_tables_equal_entities(60)
