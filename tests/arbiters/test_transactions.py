"""Singletons that work in transactions, behind a pgbouncer that the arbiter shares. Times are printed."""

import json
import signal
import time
import unittest
import urllib.request

from servers import FOLDER, HEADERS, Pod, Postgres, Process, create_certificates, run, wait_for

POOL_SIZE = 4
WINDOW_SECONDS = 10
DROPPED = "paused code dropped"
# The recipe in the manual.
TIMEOUT = "ALTER ROLE plain SET idle_in_transaction_session_timeout = '5s'"

# The example's table. A write of a node that is listed in `gate` waits, with its row locked.
TABLES = """
    DROP TABLE IF EXISTS meter, writes, gate, tumen_arbiter;
    ALTER ROLE plain RESET ALL;
    SET ROLE plain;
    CREATE TABLE meter (id int PRIMARY KEY, count bigint, fence bigint, node text);
    CREATE TABLE writes (number serial, at float8, id int, fence bigint, node text);
    CREATE TABLE gate (node text);
    CREATE OR REPLACE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN
        WHILE EXISTS (SELECT FROM gate WHERE node = NEW.node) LOOP PERFORM pg_sleep(0.05); END LOOP;
        INSERT INTO writes VALUES (DEFAULT, extract(epoch FROM clock_timestamp()), NEW.id, NEW.fence, NEW.node);
        RETURN NEW;
    END';
    CREATE TRIGGER note AFTER UPDATE ON meter FOR EACH ROW EXECUTE FUNCTION note();
"""


class Pooler(Process):
    URL = "postgres://plain@127.0.0.1:6432/shop?sslmode=disable"
    SETTINGS = f"""
        [databases]
        shop = host=127.0.0.1 port=5450 dbname=postgres user=plain
        [pgbouncer]
        listen_addr = 127.0.0.1
        listen_port = 6432
        unix_socket_dir =
        auth_type = any
        server_tls_sslmode = disable
        pool_mode = transaction
        default_pool_size = {POOL_SIZE}
        ; A login that a pause interrupts counts as failed. The default of 15 s would then outlast the pause.
        server_login_retry = 1
    """

    def __init__(self):
        (FOLDER / "pgbouncer.ini").write_text("\n".join(line.strip() for line in self.SETTINGS.splitlines()))
        super().__init__("pgbouncer", f"{Postgres.AS_USER} pgbouncer pgbouncer.ini".split())
        wait_for("pgbouncer", lambda: run(f"psql {self.URL} --command", "SELECT 1"))

    def pause(self, seconds):
        """As its commands `PAUSE` and `RESUME`."""
        self.process.send_signal(signal.SIGUSR1)
        time.sleep(seconds)
        self.process.send_signal(signal.SIGUSR2)


class Transactions(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        create_certificates()
        cls.database = Postgres("pooled", 5450)
        cls.addClassCleanup(cls.database.kill)
        cls.database.sql("CREATE USER plain; GRANT CREATE ON SCHEMA public TO plain")

    def tearDown(self):
        earlier = "max(fence) OVER (PARTITION BY id ORDER BY number)"
        self.assertFalse(self.database.sql(f"SELECT * FROM (SELECT *, {earlier} FROM writes) it WHERE fence < max"))

    def test_the_cluster_returns_after_a_pause_of_the_pooler(self):
        self.start_pods()
        meters = 6
        for number in range(2, meters + 1):
            self.post("/singletons", {"name": f"meter-{number}", "kind": "meter"})
        self.wait_for_writes("all had started", meters)

        # The permit ends after 7.5 to 10 s, and paused code is dropped 5 s later. The pause must end in between.
        self.pooler.pause(WINDOW_SECONDS + 0.5)
        self.wait_for_open_transactions(POOL_SIZE)
        self.wait_for_writes("the pooler resumed", meters)
        self.assertIn(DROPPED, self.voter.log.read_text() + self.other.log.read_text())
        wait_for("health", lambda: self.voter.get("/health/cluster")["status"] == "healthy")

    def test_a_pod_that_is_cut_off_frees_its_row(self):
        self.start_pods()
        self.close_gate()
        expiries = self.other.log.read_text().count("lease expired")

        begun = time.time()
        ports = ", ".join(pod.variables["TUMEN_LISTEN"].split(":")[1] for pod in (self.voter, self.other))
        rules = f"type filter hook input priority 0; tcp sport {{ {ports} }} drop; tcp dport {{ {ports} }} drop;"
        run("nft", f"add table inet cut {{ chain input {{ {rules} }}; }}")
        self.addCleanup(run, "nft delete table inet cut")
        wait_for("the end of the lease", lambda: self.other.log.read_text().count("lease expired") > expiries)

        self.open_gate()
        self.wait_for_writes("its pod was cut off", begun=begun, pod=self.voter)
        self.assertIn(DROPPED, self.other.log.read_text())

    def test_the_database_frees_the_row_of_a_frozen_pod(self):
        self.start_pods(TIMEOUT)
        self.close_gate()

        begun = time.time()
        self.other.process.send_signal(signal.SIGSTOP)
        self.open_gate()
        self.wait_for_writes("its pod froze", begun=begun, pod=self.voter)

        self.other.process.send_signal(signal.SIGCONT)
        wait_for("the thawed pod", lambda: self.other.get("/health/cluster")["status"] == "healthy")
        self.wait_for_writes("its former pod had rejoined")

    def test_no_text_of_the_arbiter_reaches_the_log(self):
        logging = "RESET ROLE; ALTER ROLE plain SET log_parameter_max_length_on_error = -1;"
        self.start_pods(logging + "ALTER ROLE plain SET log_statement = 'mod';")
        copy = "SELECT record FROM tumen_arbiter WHERE cluster = 'shop/copy'"
        before = wait_for("a copy", lambda: self.database.sql(copy))

        locker = Process("locker", ["psql", self.database.url, "--command", f"{copy} FOR UPDATE; SELECT pg_sleep(6)"])
        time.sleep(1)
        # The change is acknowledged only once the lock is released.
        wait_for("the change", lambda: self.voter.put("/meta/password", "a secret"))
        locker.process.wait()
        wait_for("the next copy", lambda: self.database.sql(copy) != before)

        log = self.database.log.read_text()
        self.assertTrue("due to lock timeout" in log)
        self.assertEqual([start for start in ("tumen-copy=", "tumen=1") if start in log], [])

    def start_pods(self, statement=""):
        self.database.sql(TABLES + statement)
        # A role's settings apply to new connections.
        self.pooler = Pooler()
        self.addCleanup(self.pooler.kill)
        self.voter = self.join()
        self.other = self.join()
        self.wait_for_writes("the pods had joined")

    def join(self):
        pod = Pod({"DATABASE_URL": Pooler.URL, "TUMEN_ARBITER": Pooler.URL})
        self.addCleanup(pod.kill)
        wait_for("a ready pod", pod.passes_probes)
        return pod

    def post(self, path, body):
        request = urllib.request.Request(f"http://{self.voter.http}{path}", json.dumps(body).encode(), HEADERS)
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=20).close()

    def close_gate(self):
        """Returns when the singleton runs on the pod without a vote, and waits inside its `UPDATE`."""
        self.database.sql(f"INSERT INTO gate VALUES ('{self.other.name}')")
        if self.database.sql("SELECT node FROM meter") != self.other.name:
            self.post("/singletons/meter/move", {})
        wait_for("the gate", lambda: self.database.sql("SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'"))

    def open_gate(self):
        self.database.sql("DELETE FROM gate")
        self.wait_for_open_transactions(1)

    def wait_for_open_transactions(self, count):
        query = """SELECT count(*) FROM pg_stat_activity
            WHERE state = 'idle in transaction' AND state_change < now() - interval '0.3 s'"""
        wait_for(f"{count} open transactions", lambda: int(self.database.sql(query)) == count)

    def wait_for_writes(self, event, meters=1, begun=None, pod=None):
        begun = begun or time.time()
        first = f"SELECT min(at) FROM writes WHERE at > {time.time()} AND node LIKE '{pod.name if pod else '%'}'"
        query = f"SELECT max(min) FROM ({first} GROUP BY id) it HAVING count(*) = {meters}"
        seconds = float(wait_for(f"writes after {event}", lambda: self.database.sql(query))) - begun
        print(f"\n    {meters} wrote {seconds:.1f} s after {event}", end=" ", flush=True)
        self.assertLess(seconds, 2 * WINDOW_SECONDS)
