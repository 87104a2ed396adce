"""Jobs on two pods with the manifest's settings and a Postgres arbiter: forms, slow stops, and each command."""

import json
import signal
import time
import unittest

from servers import FOLDER, Pod, Postgres, create_certificates, wait_for


class Jobs(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        create_certificates()
        cls.server = Postgres("jobs", 5461)
        cls.addClassCleanup(cls.server.kill)

    def setUp(self):
        self.name = self.id().rpartition(".")[2]
        # The pods can write to no other shared folder.
        self.events = FOLDER / "run" / f"{self.name}.events"
        self.events.parent.mkdir(exist_ok=True)
        self.events.touch()
        self.behaviour = FOLDER / f"{self.name}.behaviour"
        self.pods = []

    def tearDown(self):
        self.running()
        for pod in self.pods:
            pod.kill()

    def add_pod(self, form):
        variables = {
            "FORM": form,
            "EVENTS": f"/var/run/{self.events.name}",
            "BEHAVIOUR": str(self.behaviour),
            "TUMEN_CLUSTER": self.name,
            "TUMEN_ARBITER": self.server.url,
            "TUMEN_STOP_DELAY": "0s",
        }
        self.pods.append(Pod(variables, "jobs_under_test"))
        wait_for("a ready pod", self.pods[-1].passes_probes)

    def start(self, form):
        self.add_pod(form)
        self.add_pod(form)

    def stop(self, pod):
        self.pods.remove(pod)
        pod.kill(signal.SIGTERM)

    def deploy(self, form):
        for old in list(self.pods):
            self.add_pod(form)
            self.stop(old)

    def lines(self):
        return [line.split() for line in self.events.read_text().splitlines()]

    def running(self):
        """Returns the invocations in progress, and checks that only different shards have ever overlapped."""
        running = []
        for event, work, *_ in self.lines():
            if event == "end":
                running.remove(work)
                continue
            self.assertNotIn(work, running, self.lines())
            running.append(work)
            self.assertTrue(len(running) == 1 or all(it.startswith("shard") for it in running), self.lines())
        return running

    def job(self):
        return self.pods[-1].get("/cluster/jobs/job")

    def host(self):
        nodes = wait_for("a placed job", lambda: self.job()["nodes"])
        return next(pod for pod in self.pods if nodes[0].startswith(pod.name))

    def test_forms(self):
        self.start("sharded")
        wait_for("four shards", lambda: len(self.running()) == 4)
        self.deploy("singleton")
        wait_for("the singleton", lambda: self.running() == ["singleton"])

        seen = len(self.lines())
        self.deploy("sharded")
        wait_for("four shards", lambda: len(self.running()) == 4)
        found = [line[2] for line in self.lines()[seen:] if line[0] == "start"]
        self.assertNotIn("0", found, "each instance finds its saved state")

        self.deploy("none")
        wait_for("the advice", lambda: "tumen jobs remove job" in self.pods[0].doctor())
        self.assertEqual(self.pods[0].command("jobs remove job --yes"), "removed job\n")
        self.assertEqual(json.loads(self.pods[0].command("jobs --json")), {"jobs": []})

    def test_blocked_thread(self):
        self.start("singleton")
        wait_for("the singleton", lambda: self.running() == ["singleton"])
        host = self.host()
        self.behaviour.write_text("block 32")

        starts = len(self.lines())
        host.process.send_signal(signal.SIGTERM)
        other = next(pod for pod in self.pods if pod is not host)
        wait_for("the reason", lambda: "blocks" in other.doctor())
        self.behaviour.unlink()

        # The job can't be dropped, so its process exits before the successor starts.
        self.assertEqual(host.process.wait(30), 1)
        self.assertEqual(len(self.lines()), starts)
        with self.events.open("a") as events:
            events.write("end singleton\n")
        wait_for("the successor", lambda: self.running() == ["singleton"])

    def test_long_run(self):
        self.start("scheduled")
        self.behaviour.write_text("sleep 15")
        wait_for("an idle job", lambda: self.job()["state"] == "idle")
        self.pods[0].command("jobs run job")
        wait_for("the run", self.running)
        host = self.host()

        # The other pod stalls, and then the run's own pod stops.
        other = next(pod for pod in self.pods if pod is not host)
        other.process.send_signal(signal.SIGSTOP)
        time.sleep(3)
        other.process.send_signal(signal.SIGCONT)
        self.stop(host)

        history = wait_for("the history", lambda: self.job()["history"])
        self.assertEqual([(run["outcome"], run["attempts"]) for run in history], [("succeeded", 1)])

    def test_commands(self):
        self.start("scheduled")
        first, second = self.pods
        self.behaviour.write_text("fail")
        self.assertEqual(first.run_command("jobs run job --wait").returncode, 1)
        self.assertRegex(second.command("jobs"), "job +every 1 h +failing .* db error: password authentication failed")

        self.assertIn("paused", first.command("jobs pause job"))
        self.assertIn("is paused", first.run_command("jobs run job").stderr)
        first.command("jobs resume job")
        self.behaviour.unlink()
        self.assertEqual(second.run_command("jobs run job --wait").returncode, 0)

        # The first pod is the only voter, so the second one takes over. It stays in the service meanwhile.
        time.sleep(2)
        first.kill()
        until = time.monotonic() + 30
        while time.monotonic() < until:
            second.get("/ready?actors=tried&arbiter=may-fail")
            time.sleep(0.5)
        self.assertRegex(second.command("jobs show job"), r" 2 +succeeded \(manual\)")
