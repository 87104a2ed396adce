"""Two pods whose singleton writes to a database, with each kind of arbiter. Times are printed, and not checked."""

import functools
import json
import random
import signal
import time
import unittest

from servers import DEPLOY, FOLDER, ApiServer, Pod, Postgres, Process, create_certificates, metric, run, wait_for

WINDOW_SECONDS = 10

# The example's table, with a history of its writes.
TABLES = """
    DROP TABLE IF EXISTS meter, writes;
    CREATE TABLE meter (id int PRIMARY KEY, count bigint, fence bigint, node text);
    CREATE TABLE writes (at float8, fence bigint, node text);
    CREATE OR REPLACE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS
        'BEGIN INSERT INTO writes VALUES (extract(epoch FROM now()), NEW.fence, NEW.node); RETURN NEW; END';
    CREATE TRIGGER note AFTER UPDATE ON meter FOR EACH ROW EXECUTE FUNCTION note();
"""


def setUpModule():
    create_certificates()
    # It is not the arbiter, so that it also sees what the singleton does during an outage.
    Fleet.database = Postgres("application", 5432)
    unittest.addModuleCleanup(Fleet.database.kill)


class Fleet:
    """What holds for both arbiters. A subclass has a `server`, the pods' `variables`, and a `record`."""

    def setUp(self):
        self.pods = []
        self.secrets = []
        self.database.sql(TABLES)
        self.delete_record()
        self.rotate_credentials()

    def tearDown(self):
        for pod in self.pods:
            pod.kill()

        logs = "".join(pod.log.read_text() for pod in self.pods)
        self.assertFalse("has seen a larger fence" in logs, "two instances ran, or a fence went back")
        self.assertFalse(any(secret in logs for secret in self.secrets), "a log contains a secret")
        self.assertFalse(self.database.sql("SELECT fence FROM writes GROUP BY fence HAVING count(DISTINCT node) > 1"))

    def test_the_singleton_returns_after_any_loss_of_pods(self):
        # The first pod finds its own address.
        voter = self.start_pod(TUMEN_LISTEN="")
        self.report("the first pod started")
        other = self.join()

        other.kill()
        self.report("the pod without a vote was killed")
        survivor = self.join()

        voter.kill()
        self.report("the voter was killed")
        other = self.join()

        survivor.kill()
        other.kill()
        pods = [self.start_pod(), self.start_pod()]
        self.report("both pods were killed and replaced")
        self.wait_until_ready()

        for pod in pods:
            pod.kill(signal.SIGTERM)
        self.start_pod()
        self.report("both pods were stopped and replaced")

    def test_a_takeover_succeeds_although_connections_keep_breaking(self):
        voter, survivor = self.join(), self.join()
        voter.kill()
        killed = time.time()
        # Requests fail for a moment in every four seconds, which is less than the window.
        chain = f"type filter hook input priority 0; tcp dport {self.PORT} reject with tcp reset;"
        while not self.first_write_after(killed):
            self.assertLess(time.time() - killed, 4 * WINDOW_SECONDS)
            run("nft", f"add table inet cut {{ chain input {{ {chain} }}; }}")
            time.sleep(0.6)
            run("nft delete table inet cut")
            time.sleep(3.4)
        survivor.wait_for_log("not read or written")
        print(f"\n    the singleton wrote after {float(self.first_write_after(killed)) - killed:.1f} s", end=" ")

    def test_the_manifest_leaves_no_protection_off(self):
        pod = self.join()
        wait_for("no finding", lambda: "no problems found" in pod.doctor())
        self.assertEqual(len(list(pod.root.glob("var/lib/tumen/*/*.attempts"))), 1)

        unprotected = self.join(XDG_RUNTIME_DIR="")
        self.assertIn(f"{unprotected.name} has no writable directory", pod.doctor())

    def test_metadata_outlives_all_pods(self):
        pods = [self.join(), self.join()]
        pods[0].put("/meta/cursor", 1)
        for pod in pods:
            pod.process.terminate()
        for pod in pods:
            pod.process.wait()
        pod = self.join()
        self.assertEqual(pod.get("/meta/cursor")["value"], 1)
        self.wait_for_health()

        number = pod.put("/meta/cursor", 2)["number"]
        pod.kill()
        pod = self.join()
        self.assertEqual(pod.get("/meta/cursor")["value"], 2)
        self.assertGreater(pod.put("/meta/cursor", 3)["number"], number)
        pod.wait_for_log("the last few seconds")

    def test_the_copy_writes_bytes_as_the_changes_do(self):
        pod = self.join()
        values = self.fill(pod, self.KEYS)
        # The copy begins anew, so that the changes above don't reach its largest part during the measurement.
        self.delete_head()
        wait_for("a copy in parts", lambda: (self.head() or "").startswith("tumen-copy=2"))
        print(f"\n    the copy has {metric(pod.http, 'tumen_arbiter_copy_bytes'):.0f} bytes", end=" ")

        def change():
            key = random.choice(list(values))
            values[key] = random.randbytes(8).hex() + values[key][16:]
            pod.put(key, values[key])

        self.assertLess(self.daily_gigabytes("no change", 20, lambda: None), 0.5)
        self.assertLess(self.daily_gigabytes("one change a second", 60, change), 0.5)
        time.sleep(3)
        self.assert_restored_after_a_crash(values)

    def test_a_deleted_copy_is_written_again(self):
        values = self.fill(self.join(), 100)
        for delete in self.delete_head, self.delete_parts:
            delete()
            time.sleep(WINDOW_SECONDS)
            self.assertTrue(self.head())
        self.assert_restored_after_a_crash(values)

    def test_the_command_restores_the_copy_of_another_cookie(self):
        first = self.join()
        values = self.fill(first, 100)
        first.kill()
        cookie = "the-cookie-after-the-change-of-all-pods"
        pod = self.start_pod(TUMEN_COOKIE=cookie)
        wait_for("the founding", lambda: pod.command("cluster found --yes"))
        wait_for("the former copy", lambda: '"place":4' in pod.command("cluster former-copies --json"))
        self.fill(pod, 100)

        # The former copy is sealed with its own cookie.
        restore = "cluster former-copies --restore 4 --yes"
        self.assertIn("sealed with another cookie", pod.run_command(restore).stderr)
        pod.kill(signal.SIGTERM)
        pod = self.join(TUMEN_COOKIE=f"{cookie}\nthe-cookie-that-all-these-pods-share")
        self.assertIn("is restored", pod.command(restore))
        wait_for("the former values", lambda: {key: pod.get(key)["value"] for key in values} == values)
        for place in 3, 4:
            pod.command(f"cluster former-copies --delete {place} --yes")
        self.assertIn("keeps no copy", pod.command("cluster former-copies"))

    def test_connections_that_a_firewall_forgets_are_replaced_and_pause_no_singleton(self):
        pod = self.join()
        self.fill(pod, 100)
        sockets = run(f"ss --tcp --numeric --processes dport = {self.PORT}").splitlines()
        ports = [line.split()[3].split(":")[1] for line in sockets if f"pid={pod.process.pid}," in line]
        self.assertGreater(len(ports), 1)

        begun = time.time()
        rules = f"type filter hook input priority 0; tcp sport {{ {', '.join(ports)} }} drop;"
        run("nft", f"add table inet cut {{ chain input {{ {rules} }}; }}")
        self.addCleanup(run, "nft delete table inet cut")

        # A change waits for the copy, and fails until the request on a dead connection has timed out.
        # The copy has two connections to Kubernetes, which are replaced in turn.
        values = {f"/meta/key-{number}": random.randbytes(50).hex() for number in range(100)}
        stalled = 0
        for key, value in values.items():
            sent = time.time()
            wait_for("an acknowledged change", functools.partial(pod.put, key, value))
            took = time.time() - sent
            stalled += took if took > 1 else 0
        print(f"\n    changes stalled for {stalled:.1f} s", end=" ", flush=True)
        self.assertLess(stalled, 1.5 * WINDOW_SECONDS)
        time.sleep(2 * WINDOW_SECONDS)
        self.report("the connections were replaced")

        gaps = f"SELECT at - lag(at) OVER (ORDER BY at) AS gap FROM writes WHERE at > {begun}"
        self.assertLess(float(self.database.sql(f"SELECT max(gap) FROM ({gaps}) it")), 2)
        self.assert_restored_after_a_crash(values)

    def test_a_last_copy_that_fails_makes_the_stop_fail(self):
        pod = self.join(TUMEN_STOP_DEADLINE="10s")
        self.server.kill()
        self.addCleanup(self.server.start)
        self.assertRaises(OSError, pod.put, "/meta/cursor", 1)
        pod.kill(signal.SIGTERM)
        self.assertEqual(pod.process.returncode, 1)
        pod.wait_for_log("without storing the last copy")

    def test_the_singleton_pauses_while_the_arbiter_is_down(self):
        pod = self.join()
        self.join()
        cluster = pod.get("/cluster")["id"]

        self.server.kill()
        killed = time.time()
        time.sleep(WINDOW_SECONDS + 5)
        # A write may have been under way at the end of the window.
        late_write = self.first_write_after(killed + WINDOW_SECONDS + 1)
        self.server.start()
        self.assertFalse(late_write)

        self.report("the killed arbiter was ready again")
        # A takeover would leave health degraded.
        self.wait_for_health()
        self.assertEqual(pod.get("/cluster")["id"], cluster)

    def test_credentials_rotate(self):
        pod = self.join()
        self.assertNotIn(self.secrets[0], json.dumps(pod.get("/config")))

        self.revoke_credentials()
        pod.wait_for_log(self.REVOKED)
        self.rotate_credentials()
        self.wait_for_renewal()
        self.wait_for_health()

    def test_pods_that_start_together_survive_the_deletion_of_their_record(self):
        self.start_pod()
        self.join()

        self.delete_record()
        self.wait_for_renewal()
        self.report("the deleted record was written again")

    def fill(self, pod, count):
        values = {f"/meta/key-{number}": random.randbytes(50).hex() for number in range(count)}
        for key, value in values.items():
            pod.put(key, value)
        time.sleep(4)
        return values

    def assert_restored_after_a_crash(self, values):
        for pod in self.running():
            pod.kill()
        pod = self.join()
        self.assertEqual({key: pod.get(key)["value"] for key in values}, values)

    def daily_gigabytes(self, load, seconds, step):
        before = self.logged_bytes()
        begun = time.monotonic()
        for _ in range(seconds):
            step()
            time.sleep(1)
        rate = (self.logged_bytes() - before) / (time.monotonic() - begun) * 86400 / 1e9
        print(f"\n    the store logs {rate:.3f} GB a day with {load}", end=" ", flush=True)
        return rate

    def start_pod(self, **variables):
        self.pods.append(Pod({"DATABASE_URL": self.database.url} | self.variables | variables))
        return self.pods[-1]

    def join(self, **variables):
        pod = self.start_pod(**variables)
        self.wait_until_ready()
        return pod

    def expect_refusal(self, reason, url):
        pod = self.start_pod(TUMEN_ARBITER=url)
        pod.wait_for_log(reason)
        self.assertRaises(OSError, pod.get, "/ready")
        pod.kill()

    def expect_failing_claim(self, remedy):
        pod = self.start_pod()
        wait_for("the remedy", lambda: remedy in pod.doctor())
        self.assertIn("arbiter_failing", pod.command("health --json"))
        self.assertNotIn("cluster recover", pod.doctor())

    def running(self):
        return [pod for pod in self.pods if pod.process.returncode is None]

    def wait_until_ready(self):
        wait_for("ready pods", lambda: all(pod.passes_probes() for pod in self.running()))

    def wait_for_health(self):
        wait_for("health", lambda: all(pod.get("/health/cluster")["status"] == "healthy" for pod in self.running()))

    def wait_for_renewal(self):
        record = self.record()
        wait_for("a renewal", lambda: self.record() != record)

    def first_write_after(self, moment):
        # The database may still have been working on the last write of a killed pod.
        running = ",".join(pod.name for pod in self.running())
        return self.database.sql(f"SELECT min(at) FROM writes WHERE at > {moment} AND node = ANY('{{{running}}}')")

    def report(self, event):
        begun = time.time()
        written = wait_for(f"a write after {event}", lambda: self.first_write_after(begun))
        print(f"\n    the singleton wrote {float(written) - begun:.1f} s after {event}", end=" ", flush=True)


class Row(Fleet, unittest.TestCase):
    KEYS = 2000
    PORT = 5433
    REVOKED = "password authentication failed"
    URL = "postgres://shop@127.0.0.1:5433/postgres?password_file=password&sslmode=verify-full&sslrootcert=ca.crt"

    @classmethod
    def setUpClass(cls):
        cls.server = Postgres("arbiter", 5433)
        cls.addClassCleanup(cls.server.kill)
        cls.server.sql("CREATE USER shop; CREATE USER certified; GRANT CREATE ON SCHEMA public TO shop")
        cls.variables = {"TUMEN_ARBITER": cls.URL}

    def test_a_wrong_certificate_is_refused(self):
        self.expect_refusal("UnknownIssuer", self.URL.replace("ca.crt", "other-ca.crt"))
        self.expect_refusal("not valid for name", self.URL.replace("127.0.0.1", "127.0.0.2"))
        self.expect_refusal("no encryption", self.URL.replace("verify-full", "disable"))

    def test_a_plain_url_uses_tls(self):
        url = f"postgres://shop:{self.secrets[0]}@127.0.0.1:5433/postgres?channel_binding=require"
        pod = self.join(TUMEN_ARBITER=url)
        self.assertNotIn(self.secrets[0], json.dumps(pod.get("/config")))

    def test_a_role_with_a_certificate_and_the_least_rights(self):
        url = "postgres://certified@127.0.0.2:5433/postgres?sslmode=verify-ca&sslrootcert=ca.crt"
        url += "&sslcert=certified.crt&sslkey=certified.key"
        self.expect_refusal("cannot create the table", url)

        self.server.sql("CREATE TABLE tumen_arbiter (cluster text PRIMARY KEY, record text NOT NULL)")
        self.server.sql("GRANT SELECT, INSERT, UPDATE ON tumen_arbiter TO certified")
        self.join(TUMEN_ARBITER=url)
        self.wait_for_renewal()
        wait_for("a copy", lambda: "copy=true" in self.record())

    def test_pods_with_a_copy_of_the_database_stay_out(self):
        production = self.join()
        self.server.sql("CREATE SCHEMA staging AUTHORIZATION shop")
        self.addCleanup(self.server.sql, "DROP SCHEMA staging CASCADE")
        self.server.sql("CREATE TABLE staging.tumen_arbiter AS TABLE tumen_arbiter")
        self.server.sql("ALTER TABLE staging.tumen_arbiter OWNER TO shop, ADD PRIMARY KEY (cluster)")
        copied = self.server.sql("TABLE staging.tumen_arbiter")
        url = f"{self.URL}&options=-csearch_path%3Dstaging"

        stranger = self.start_pod(TUMEN_ARBITER=url, TUMEN_COOKIE="the-cookie-of-the-pods-for-staging")
        twin = self.start_pod(TUMEN_ARBITER=url)
        twin.wait_for_log("renews another record")
        self.assertNotEqual(twin.process.wait(timeout=30), 0)
        time.sleep(WINDOW_SECONDS)
        with self.assertRaisesRegex(OSError, "another cookie"):
            stranger.get("/ready")

        self.assertEqual(self.server.sql("TABLE staging.tumen_arbiter"), copied)
        self.assertEqual(self.database.sql("SELECT DISTINCT node FROM writes"), production.name)
        self.assertEqual(production.get("/health/cluster")["status"], "healthy")

    def test_another_search_path_leads_to_the_same_table(self):
        first = self.join()
        self.server.sql("CREATE SCHEMA other AUTHORIZATION shop; ALTER ROLE shop SET search_path = other")
        self.addCleanup(self.server.sql, "ALTER ROLE shop RESET ALL; DROP SCHEMA other")
        second = self.join()
        self.assertEqual(second.get("/cluster")["id"], first.get("/cluster")["id"])
        self.assertEqual(self.server.sql("SELECT count(*) FROM pg_class WHERE relname = 'tumen_arbiter'"), "1")

    def test_health_names_a_role_that_can_only_read(self):
        self.server.sql("CREATE TABLE tumen_arbiter (cluster text PRIMARY KEY, record text NOT NULL)")
        self.server.sql("GRANT SELECT ON tumen_arbiter TO shop")
        self.expect_failing_claim("needs SELECT, INSERT and UPDATE")

    def test_a_locked_table_ties_up_no_connections(self):
        pod = self.join()
        waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted"
        self.assertLessEqual(int(self.server.sql(f"LOCK tumen_arbiter; SELECT pg_sleep(12); {waiting}")), 2)
        pod.wait_for_log("lock timeout")
        self.wait_for_renewal()

    def test_only_the_setting_of_the_manual_keeps_texts_from_a_log_of_durations(self):
        self.addCleanup(self.server.sql, "ALTER ROLE shop RESET ALL")
        for setting, is_logged in ("log_min_duration_statement", True), ("log_parameter_max_length", False):
            self.server.sql(f"ALTER ROLE shop SET {setting} = 0")
            start = len(self.server.log.read_text())
            self.join().kill(signal.SIGTERM)
            self.assertEqual("tumen-copy=" in self.server.log.read_text()[start:], is_logged)

    def logged_bytes(self):
        return int(self.server.sql("SELECT pg_current_wal_insert_lsn() - '0/0'"))

    def head(self):
        return self.server.sql("SELECT record FROM tumen_arbiter WHERE cluster = 'shop/copy'")

    def delete_head(self):
        self.server.sql("DELETE FROM tumen_arbiter WHERE cluster = 'shop/copy'")

    def delete_parts(self):
        self.assertTrue(self.server.sql("DELETE FROM tumen_arbiter WHERE cluster LIKE 'shop/copy/_' RETURNING 1"))

    def record(self):
        exists = self.server.sql("SELECT to_regclass('tumen_arbiter')")
        return exists and self.server.sql("SELECT record FROM tumen_arbiter WHERE cluster = 'shop'")

    def delete_record(self):
        self.server.sql("DROP TABLE IF EXISTS tumen_arbiter")

    def revoke_credentials(self):
        self.server.sql("ALTER USER shop PASSWORD NULL")
        self.server.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'shop'")

    def rotate_credentials(self):
        password = f"secret-{time.time_ns()}"
        self.secrets.append(password)
        self.server.sql(f"ALTER USER shop PASSWORD '{password}'")
        (FOLDER / "password").write_text(password + "\n")


class Lease(Fleet, unittest.TestCase):
    KEYS = 1200
    PORT = 6443
    REVOKED = "401 Unauthorized"
    MOUNTED = FOLDER / "run/secrets/kubernetes.io/serviceaccount"

    @classmethod
    def setUpClass(cls):
        cls.addClassCleanup(Process("etcd", ["etcd"]).kill)
        cls.server = ApiServer()
        cls.addClassCleanup(cls.server.kill)

        # There is no kubelet, so the test gives the pods the account of the Deployment.
        cls.server.kubectl("apply --filename", DEPLOY / "fleet-arbiter.yaml")
        pod = json.loads(cls.server.kubectl("get deployment fleet --output jsonpath={.spec.template.spec}"))
        cls.account = pod["serviceAccountName"]
        cls.variables = {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": "6443"}
        cls.MOUNTED.mkdir(parents=True)
        (cls.MOUNTED / "namespace").write_text("default")

    def test_the_api_server_accepts_all_manifests(self):
        manifests = [path for path in DEPLOY.glob("*.y*ml") if "apiVersion:" in path.read_text()]
        self.assertGreaterEqual(len(manifests), 3)
        for path in manifests:
            self.server.kubectl(f"create namespace {path.stem}")
            self.server.kubectl(f"label namespace {path.stem} pod-security.kubernetes.io/warn=restricted")
            self.server.kubectl(f"apply --validate=strict --warnings-as-errors -n {path.stem} --filename", path)

    def test_the_scheduler_puts_no_two_pods_on_one_host_during_a_drain(self):
        kubectl = self.server.kubectl
        self.addCleanup(self.server.start_scheduler().kill)
        room = {"allocatable": {"pods": "100"}}
        for path in "kubernetes.yaml", "fleet.yaml", "fleet-arbiter.yaml":
            created = kubectl("create --dry-run=client --output jsonpath={.spec}{'\\n'} --filename", DEPLOY / path)
            workload = json.loads(created.splitlines()[-1])
            hosts = [f"host-{number}" for number in range(workload["replicas"])]
            for host in hosts:
                self.create("Node", {"name": host, "labels": {"kubernetes.io/hostname": host}}, status=room)
            kubectl("taint nodes --all node.kubernetes.io/not-ready-")
            # A drain does this first.
            kubectl("taint node host-0 node.kubernetes.io/unschedulable:NoSchedule")

            spec = {
                "serviceAccountName": self.account,
                "containers": [{"name": "tumen", "image": "tumen"}],
                "topologySpreadConstraints": workload["template"]["spec"]["topologySpreadConstraints"],
            }
            for _ in hosts:
                self.create("Pod", workload["template"]["metadata"] | {"generateName": "pod-"}, spec=spec)
            self.wait_for_placement(hosts[1:], pending=1)
            kubectl("taint node host-0 node.kubernetes.io/unschedulable-")
            self.wait_for_placement(hosts, pending=0)
            kubectl("delete pods,nodes --all --force")

    def test_health_names_a_role_that_cannot_create(self):
        change = [{"op": "replace", "path": "/rules/0/verbs", "value": ["get", "update"]}]
        self.server.kubectl("patch role fleet --type json --patch", json.dumps(change))
        self.addCleanup(self.server.kubectl, "apply --filename", DEPLOY / "fleet-arbiter.yaml")
        self.expect_failing_claim("needs get, create and update")

    def test_the_rights_end_at_the_lease_of_the_manifest(self):
        self.expect_refusal("needs get, create and update", "kubernetes://other")
        self.expect_refusal("needs get, create and update", "kubernetes://fleet?namespace=kube-system")

    def test_a_role_for_one_lease_gets_the_whole_copy(self):
        change = [{"op": "replace", "path": "/rules/0/resourceNames", "value": ["fleet"]}]
        self.server.kubectl("patch role fleet --type json --patch", json.dumps(change))
        self.addCleanup(self.server.kubectl, "apply --filename", DEPLOY / "fleet-arbiter.yaml")
        pod = self.join()
        values = self.fill(pod, 100)
        self.wait_for_health()
        self.assertIn("fleet-copy-1, fleet-copy-2, fleet-copy-3, fleet-copy-4", pod.doctor())
        self.assert_restored_after_a_crash(values)

        self.server.kubectl("apply --filename", DEPLOY / "fleet-arbiter.yaml")
        wait_for("a small Lease", lambda: len(self.record()) < 2000)
        self.assertNotIn("fleet-copy-1", self.running()[0].doctor())

    def test_a_wrong_certificate_is_refused_until_its_authority_is_mounted(self):
        (self.MOUNTED / "ca.crt").write_text((FOLDER / "other-ca.crt").read_text())
        self.start_pod().wait_for_log("UnknownIssuer")
        self.rotate_credentials()
        self.wait_for_health()

    def test_the_lease_of_another_program_is_left_alone(self):
        lease = "apiVersion: coordination.k8s.io/v1\nkind: Lease\nmetadata: {name: fleet}\nspec: {holderIdentity: cron}"
        (FOLDER / "lease.yaml").write_text(lease)
        self.server.kubectl("create --filename lease.yaml")
        self.expect_refusal("belongs to cron", "kubernetes://fleet")
        self.assertFalse(self.record())

    def create(self, kind, metadata, **parts):
        (FOLDER / "object.json").write_text(
            json.dumps({"apiVersion": "v1", "kind": kind, "metadata": metadata} | parts)
        )
        self.server.kubectl("create --filename object.json")

    def wait_for_placement(self, hosts, pending):
        def placement():
            pods = json.loads(self.server.kubectl("get pods --output json"))["items"]
            return sorted(pod["spec"].get("nodeName", "") for pod in pods if pod["status"].get("conditions"))

        wait_for(f"one pod on each of {hosts}", lambda: placement() == [""] * pending + hosts)

    def logged_bytes(self):
        return metric("127.0.0.1:2379", "etcd_disk_wal_write_bytes_total")

    def head(self):
        return json.loads(self.record()).get("tumen/copy")

    def delete_head(self):
        self.server.kubectl("annotate lease fleet tumen/copy-")

    def delete_parts(self):
        parts = [f"fleet-copy-{number}" for number in range(1, 5)]
        self.assertTrue(self.server.kubectl("delete lease --ignore-not-found", *parts))

    def record(self):
        return self.server.kubectl("get lease fleet --ignore-not-found --output jsonpath={.metadata.annotations}")

    def delete_record(self):
        self.server.kubectl("delete lease fleet --ignore-not-found --wait=false")

    def revoke_credentials(self):
        self.server.kubectl(f"delete serviceaccount {self.account}")
        self.server.kubectl(f"create serviceaccount {self.account}")

    def rotate_credentials(self):
        token = self.server.kubectl(f"create token {self.account}")
        self.secrets.append(token)
        (self.MOUNTED / "token").write_text(token)
        (self.MOUNTED / "ca.crt").write_text((FOLDER / "ca.crt").read_text())
