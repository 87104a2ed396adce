"""Two pods of `tumen node` that crash one after the other, as they do when a child crashes its process."""

import os
import subprocess
import time
import unittest
from pathlib import Path

from servers import ENVIRONMENT, FOLDER, Postgres, Process, create_certificates, wait_for

TUMEN = Path(os.environ["TARGET_DIR"], "debug/tumen")
CHILDREN = 20

# Seconds from the survivor's takeover to its crash. The restarted pod joins the survivor within that time.
DELAYS = 0.1, 0.2, 0.3, 0.5


class Node(Process):
    def __init__(self, cluster, number, arbiter, more_flags=""):
        self.http = f"127.0.0.1:{7990 + number}"
        flags = f"""node --cluster {cluster} --name pod-{number} --listen 127.0.0.1:{7090 + number} --http {self.http}
            --partitions 4 --arbiter {arbiter} --arbiter-window 4s --arbiter-may-lose-data --memory-only {more_flags}"""
        # Between real pods, a refused connection proves nothing.
        variables = {"TUMEN_COOKIE": "the-cookie-that-both-pods-share", "TUMEN_CRASH_PROOF": "never"}
        variables["TUMEN_HTTP_OPEN"] = "true"
        super().__init__(f"{cluster}-{number}", [TUMEN, *flags.split()], variables)

    def command(self, line):
        words = [TUMEN, *line.split(), "--http", f"http://{self.http}"]
        ended = subprocess.run(words, cwd=FOLDER, env=ENVIRONMENT, capture_output=True, text=True, timeout=60)
        if ended.returncode != 0:
            raise OSError(ended.stdout + ended.stderr)
        return ended.stdout

    def wait_for_takeover(self):
        """Returns within milliseconds, which `wait_for` doesn't."""
        deadline = time.monotonic() + 90
        while "lease granted" not in self.log.read_text().partition("this node takes over")[2]:
            if time.monotonic() > deadline:
                raise AssertionError(f"{self.name} did not take over; see the logs in {FOLDER}")
            time.sleep(0.01)


class TwoCrashes(unittest.TestCase):
    def test_all_children_return_after_a_crash_just_after_a_takeover(self):
        create_certificates()
        server = Postgres("crashes", 5451)
        self.addCleanup(server.kill)
        for number, delay in enumerate(DELAYS):
            with self.subTest(delay=delay):
                self.crash_twice(server, f"crashes{number}", delay)

    def crash_twice(self, server, cluster, delay):
        pods = []
        try:
            for number in 0, 1:
                pods.append(Node(cluster, number, server.url))
                wait_for("a ready pod", lambda: pods[-1].command("ready"))
            first, second = pods
            for child in range(CHILDREN):
                first.command(f"children start child-{child}")

            # The first pod is the only voter, so the second one has to take over.
            first.kill()
            time.sleep(2)
            first.start()
            second.wait_for_takeover()
            time.sleep(delay)
            second.kill()
            second.start()

            crashed = time.monotonic()
            for pod in pods:
                wait_for("a ready pod", lambda pod=pod: pod.command("ready"))
            for child in range(CHILDREN):
                wait_for("a child", lambda child=child: first.command(f"children echo child-{child} hello"))
            print(
                f"\n    all children ran {time.monotonic() - crashed:.1f} s after the second crash", end=" ", flush=True
            )
        finally:
            for pod in pods:
                pod.kill()
