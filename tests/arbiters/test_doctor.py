"""What `tumen doctor` says about the data of a lone pod."""

import os
import signal
import subprocess
import unittest
from pathlib import Path

from servers import ENVIRONMENT, Postgres, Process, create_certificates, wait_for

TUMEN = Path(os.environ["TARGET_DIR"], "debug/tumen")
HTTP = "127.0.0.1:7999"


def doctor():
    words = [TUMEN, "doctor", "--http", f"http://{HTTP}"]
    return subprocess.run(words, env=ENVIRONMENT, capture_output=True, text=True, timeout=60).stdout


class LonePod(unittest.TestCase):
    def test_the_risk_and_then_the_loss(self):
        create_certificates()
        server = Postgres("lone", 5450)
        self.addCleanup(server.kill)
        flags = f"node --name lone --listen 127.0.0.1:7099 --http {HTTP} --partitions 4 --arbiter {server.url}"
        variables = {"TUMEN_COOKIE": "the-cookie-of-the-only-pod", "TUMEN_MEMORY_ONLY": "true"}
        pod = Process("lone-pod", [TUMEN, *flags.split()], variables)
        self.addCleanup(pod.kill)

        wait_for("the risk", lambda: "only in the memory of one node" in doctor())
        self.assertIn("Recreate deploy", doctor())
        self.assertNotIn("are gone", doctor())
        wait_for("the copy", lambda: "copy=true" in server.sql("TABLE tumen_arbiter"))

        pod.kill(signal.SIGTERM)
        pod.start()
        wait_for("the loss", lambda: "all previous nodes stopped" in doctor())
