"""Pods of `tumen node` that succeed each other never prefer older data, and back up and restore as any cluster does."""

import contextlib
import gzip
import itertools
import json
import signal
import threading
import time
import unittest
import urllib.error
import urllib.request

from servers import FOLDER, Postgres, create_certificates, run, wait_for
from test_crashes import Node

WINDOW_SECONDS = 4
CHILDREN = 21


class Pod(Node):
    def request(self, path, value=None, timeout=10):
        """Reads a path, or writes the value."""
        body, method = (None, "GET") if value is None else (json.dumps(value).encode(), "PUT")
        request = urllib.request.Request(
            f"http://{self.http}{path}", body, {"content-type": "application/json"}, method=method
        )
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=timeout) as response:
            return json.load(response)

    def wait_until_ready(self):
        wait_for(f"{self.name} to be ready", lambda: self.command("ready"))

    def reasons(self):
        try:
            health = self.request("/health/cluster")
        except urllib.error.HTTPError as critical:
            health = json.load(critical)
        return [reason["code"] for reason in health["reasons"]]


class Succession(unittest.TestCase):
    clusters = itertools.count()

    @classmethod
    def setUpClass(cls):
        create_certificates()
        cls.server = Postgres("succession", 5452)
        cls.addClassCleanup(cls.server.kill)

    def setUp(self):
        self.cluster = f"succession{next(self.clusters)}"

    def test_a_frozen_voter_adopts_the_copy_of_its_dead_successor(self):
        voter, other = self.join(0), self.join(1)
        voter.request("/meta/count", 2)
        voter.command("children start gone")

        voter.process.send_signal(signal.SIGSTOP)
        other.kill()
        other.start()
        other.wait_until_ready()
        other.request("/meta/count", 1000)
        other.command("children start late")
        other.command("children stop gone --yes")
        other.kill()

        voter.process.send_signal(signal.SIGCONT)
        wait_for("the takeover", lambda: "this node takes over" in voter.log.read_text())
        voter.wait_until_ready()
        self.assertEqual(voter.request("/meta/count")["value"], 1000)
        wait_for("the successor's child", lambda: voter.command("children echo late hello"))
        self.assertIn("keeps no copy", voter.command("cluster former-copies"))
        self.assertNotIn("gone", voter.command("children"))

    def test_a_frozen_pod_brings_no_child_back_to_its_successor(self):
        frozen = self.join(0)
        frozen.command("children start gone")
        frozen.process.send_signal(signal.SIGSTOP)
        successor = self.join(1)
        successor.command("children stop gone --yes")

        frozen.process.send_signal(signal.SIGCONT)
        wait_for("the rejoining", lambda: frozen.request("/cluster")["id"] == successor.request("/cluster")["id"])
        frozen.wait_until_ready()
        time.sleep(2)
        self.assertNotIn("gone", frozen.command("children"))

    def test_an_isolated_voter_acknowledges_nothing_that_its_successor_misses(self):
        # The voter reaches Postgres at an address of its own, so that a rule can match its connections.
        voter = self.join(0, url=self.server.url.replace("127.0.0.1", "127.0.0.2"))
        other = self.join(1)
        voter.request("/meta/count", 0)
        time.sleep(3)

        drops = "ip daddr 127.0.0.2 drop; tcp dport { 7090, 7091 } drop; tcp sport { 7090, 7091 } drop;"
        run("nft", f"add table inet cut {{ chain input {{ type filter hook input priority 0; {drops} }}; }}")
        self.addCleanup(run, "nft delete table inet cut")

        acknowledged = 0
        deadline = time.monotonic() + WINDOW_SECONDS
        for count in itertools.takewhile(lambda _: time.monotonic() < deadline, itertools.count(1)):
            with contextlib.suppress(OSError):
                voter.request("/meta/count", count, timeout=0.3)
                acknowledged = count
            time.sleep(0.05)

        other.wait_for_takeover()
        other.wait_until_ready()
        self.assertGreaterEqual(other.request("/meta/count")["value"], acknowledged)

    def test_the_voter_writes_again_soon_after_the_other_pod_has_died(self):
        voter, other = self.join(0), self.join(1)
        time.sleep(3)
        other.kill()
        killed = time.monotonic()
        wait_for("a write", lambda: voter.request("/meta/count", 1))
        print(f"\n    the voter wrote {time.monotonic() - killed:.1f} s after the crash", end=" ", flush=True)
        self.assertNotIn("arbiter_takeover", voter.reasons())

    def test_a_backup_waits_for_pods_that_bootstrap(self):
        pod = self.join(0)
        for child in range(CHILDREN):
            pod.command(f"children start child-{child}")

        time.sleep(3)
        pod.kill()
        pod.start()
        with self.subTest("the command finds no node"):
            self.assertEqual(self.count_children_in_backup(pod, f"{self.cluster}-first"), CHILDREN)

        pod.wait_until_ready()
        time.sleep(3)
        pod.kill()
        pod.start()
        deadline = time.monotonic() + 90
        while pod.log.read_text().count("founding a cluster") < 3 and time.monotonic() < deadline:
            time.sleep(0.001)

        # A slow store keeps the children in the copy for a while.
        self.server.signal_all(signal.SIGSTOP)
        thaw = threading.Timer(1.5, self.server.signal_all, [signal.SIGCONT])
        thaw.start()
        self.addCleanup(thaw.join)
        wait_for("the first snapshot", lambda: pod.request("/backup"))
        self.assertEqual(self.count_children_in_backup(pod, f"{self.cluster}-second"), CHILDREN)

    def test_new_pods_await_their_restore(self):
        pod = self.start_pod(0, "--await-restore")
        pod.wait_until_ready()
        time.sleep(2)
        self.assertIn("restore_unfinished", pod.reasons())
        pod.command("children start early")
        self.assertRaisesRegex(OSError, "restoring", pod.command, "children echo early hello --timeout 2s")

    def test_the_pause_of_a_drill_outlives_all_pods(self):
        original = self.join(2)
        original.command("children start child")
        backup = f"{self.cluster}-backup"
        original.command(f"backup {backup}")
        original.kill()

        self.cluster += "-drill"
        pods = [self.start_pod(number, "--await-restore") for number in (0, 1)]
        for pod in pods:
            pod.wait_until_ready()
        pods[0].command(f"restore {backup}")
        paused = pods[0].request("/cluster/effects/hold")
        self.assertTrue(paused["all"])

        for pod in pods:
            pod.process.terminate()
        for pod in pods:
            pod.process.wait()
        for pod in pods:
            pod.start()
        for pod in pods:
            pod.wait_until_ready()
            self.assertEqual(pod.request("/cluster/effects/hold"), paused)
            self.assertNotIn("restore_unfinished", pod.reasons())
        wait_for("the restored child", lambda: pods[0].command("children echo child hello"))

    def test_a_backup_stays_its_own_after_all_pods_were_replaced(self):
        pod = self.start_pod(0)
        pod.wait_until_ready()
        pod.command("children start child")
        backup = f"{self.cluster}-backup"
        pod.command(f"backup {backup}")
        first_id = pod.request("/backup")["id"]

        pod.process.terminate()
        pod.process.wait()
        pod.start()
        pod.wait_until_ready()
        wait_for("the child", lambda: pod.command("children echo child hello"))
        self.assertNotEqual(pod.request("/backup")["id"], first_id)

        pod.command(f"restore {backup} --replace --yes")
        self.assertFalse(pod.request("/cluster/effects/hold")["held"])

    def count_children_in_backup(self, pod, backup):
        pod.command(f"backup {backup}")
        pod.command(f"backup {backup} --check")
        with gzip.open(FOLDER / backup / "children.jsonl.gz") as children:
            return len(children.readlines())

    def start_pod(self, number, flags="", url=None):
        pod = Pod(self.cluster, number, url or self.server.url, flags)
        self.addCleanup(pod.kill)
        return pod

    def join(self, number, url=None):
        pod = self.start_pod(number, url=url)
        pod.wait_until_ready()
        return pod
