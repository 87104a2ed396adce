"""How a pod reaches Postgres: connection strings and certificates, each compared with psql, and a failover."""

import os
import signal
import time
import unittest
from urllib.parse import quote

from servers import FOLDER, Pod, Postgres, create_certificates, run, wait_for

KEY = "-noenc -newkey rsa:2048"
AUTHORITY = "basicConstraints=critical,CA:TRUE"
# The remedy for a certificate whose form rustls rejects
REISSUE = "basicConstraints=CA:FALSE"


def setUpModule():
    create_certificates()


def create_self_signed(name, common_name, extensions=(AUTHORITY,)):
    """Without extensions this is the first recipe in the manual of Postgres, which makes an authority's certificate."""
    added = " ".join(f"-addext {extension}" for extension in extensions)
    run(f"openssl req -x509 {KEY} -subj /CN={common_name} -keyout {name}.key -out {name}.crt {added}")


def issue(name, common_name, issuer, *extensions):
    """Without extensions the certificate has version 1. Its file also has the issuer's chain."""
    run(f"openssl req -new {KEY} -subj /CN={common_name} -keyout {name}.key -out {name}.csr")
    signing = f"-in {name}.csr -CA {issuer}.crt -CAkey {issuer}.key -out {name}.crt"
    if extensions:
        (FOLDER / "extensions").write_text("\n".join(extensions))
        run(f"openssl x509 -req -extfile extensions {signing}")
    else:
        run(f"openssl req -x509v1 -config {os.devnull} {signing}")
        assert "Version: 1" in run(f"openssl x509 -noout -text -in {name}.crt")
    path = FOLDER / f"{name}.crt"
    path.write_text(path.read_text() + (FOLDER / f"{issuer}.crt").read_text())


class Case(unittest.TestCase):
    def start_server(self, name, port, **options):
        server = Postgres(name, port, **options)
        self.addCleanup(server.kill)
        if "primary" not in options:
            server.sql("CREATE USER shop PASSWORD 'a b@c'; CREATE USER certified; CREATE USER plain")
            server.sql("GRANT CREATE ON SCHEMA public TO PUBLIC")
        return server

    def compare(self, server, string, refusal=None, psql_connects=False, **variables):
        """Checks that psql and a pod both connect, or that both fail and the pod logs this `refusal`.

        With `psql_connects` only the pod fails, as the manual says.
        """
        with self.subTest(string, **variables):
            assignments = [f"{name}={value}" for name, value in variables.items()]
            psql = ["env", *assignments, "psql", "--no-password", string, "--command", "SELECT 1"]
            if refusal and not psql_connects:
                self.assertRaises(OSError, run, *psql)
            else:
                run(*psql)

            server.sql("DROP TABLE IF EXISTS tumen_arbiter")
            pod = Pod({"TUMEN_ARBITER": string} | variables)
            try:
                if refusal:
                    pod.wait_for_log(refusal)
                else:
                    wait_for(f"the table of {pod.name}", lambda: server.sql("SELECT to_regclass('tumen_arbiter')"))
            finally:
                pod.kill()
            return pod


class Strings(Case):
    URL = "postgres://shop:a%20b%40c@localhost:5440/postgres"

    def test_forms_and_parameters(self):
        server = self.start_server("strings", 5440)
        sockets = Postgres.SOCKETS.name
        for string in [
            "postgres://shop:a%20b%40c@localhost/postgres?port=5440",
            "postgresql:///postgres?host=127.0.0.1,localhost&port=1,5440&user=shop&password=a%20b%40c",
            "postgres://shop:a%20b%40c@:5440/postgres?hostaddr=127.0.0.1",
            "postgres://shop:a%20b%40c@localhost:1/other?host=127.0.0.1&port=5440&dbname=postgres",
            f"postgres://shop@{quote(sockets, safe='')}:5440/postgres?sslmode=require",
            r"host = localhost port=5440 dbname=postgres user=shop password='a b\@c'",
            f"{self.URL}?sslmode=allow",
            "postgres://plain@localhost:5440/postgres",
            f"{self.URL}?target_session_attrs=primary&connect_timeout=5&load_balance_hosts=random",
            f"{self.URL}?ssl=true&sslsni=0&gssencmode=disable&keepalives_count=3&client_encoding=auto",
            f"{self.URL}?sslmode=require&sslnegotiation=direct&ssl_min_protocol_version=TLSv1.3",
        ]:
            self.compare(server, string)
        self.compare(server, f"{self.URL}?target_session_attrs=standby", "target_session_attrs")
        self.compare(server, f"{self.URL}?require_auth=md5", "require_auth")
        self.compare(server, "postgres://plain@localhost:5440/postgres?requiressl=1", "no pg_hba.conf entry")

    def test_the_authorities_of_the_system_and_of_the_home(self):
        server = self.start_server("authorities", 5440)
        url = self.URL.replace("localhost", "127.0.0.1")
        self.compare(server, f"{url}?sslrootcert=system", SSL_CERT_FILE="ca.crt")
        self.compare(server, f"{url}?sslrootcert=system", "UnknownIssuer", SSL_CERT_FILE="other-ca.crt")
        self.compare(server, f"{self.URL}?sslrootcert=system", "not valid for name", SSL_CERT_FILE="ca.crt")
        self.compare(server, f"{url}?sslrootcert=system&sslmode=require", "needs verify-full")

        home = FOLDER / "home"
        (home / ".postgresql").mkdir(parents=True)
        (home / ".postgresql/root.crt").write_text((FOLDER / "ca.crt").read_text())
        self.compare(server, f"{url}?sslmode=verify-full", HOME=str(home))
        (home / ".postgresql/root.crt").write_text((FOLDER / "other-ca.crt").read_text())
        self.compare(server, f"{url}?sslmode=require", "UnknownIssuer", HOME=str(home))

    def test_every_mode_with_a_private_authority(self):
        server = self.start_server("modes", 5440)
        named = self.URL.replace("localhost", "127.0.0.1")
        keywords = "host=127.0.0.1 port=5440 dbname=postgres user=shop password='a b@c'"
        for start, separator in (f"{named}?", "&"), (f"{keywords} ", " "):
            self.compare(server, f"{start}sslmode=disable", "no encryption")
            for mode in "allow", "prefer", "require":
                self.compare(server, f"{start}sslmode={mode}")
            for mode in "require", "verify-ca", "verify-full":
                self.compare(server, f"{start}sslmode={mode}{separator}sslrootcert=ca.crt")
                self.compare(server, f"{start}sslmode={mode}{separator}sslrootcert=other-ca.crt", "set sslrootcert")

        self.compare(server, f"{self.URL}?sslmode=verify-ca&sslrootcert=ca.crt")
        self.compare(server, f"{self.URL}?sslmode=verify-full&sslrootcert=ca.crt", "not valid for name")

    def test_a_self_signed_certificate(self):
        for name in "own", "twin":
            create_self_signed(name, "localhost", [REISSUE, "subjectAltName=DNS:localhost"])
        server = self.start_server("self-signed", 5440, certificate="own")
        url = f"{self.URL}?sslmode=verify-full&sslrootcert="
        self.compare(server, f"{url}own.crt")
        self.compare(server, f"{url}twin.crt", "set sslrootcert")
        self.compare(server, f"{url}own.crt".replace("localhost", "127.0.0.1"), "not valid for name")

    def test_an_authority_as_the_server(self):
        create_self_signed("plain", "localhost", [])
        server = self.start_server("as-authority", 5440, certificate="plain")
        self.compare(server, self.URL)
        self.compare(server, f"{self.URL}?sslmode=require&channel_binding=require")
        for mode in "verify-ca", "verify-full":
            self.compare(server, f"{self.URL}?sslmode={mode}&sslrootcert=plain.crt", REISSUE, psql_connects=True)

    def test_a_host_only_in_the_common_name(self):
        issue("common", "localhost", "ca", REISSUE)
        server = self.start_server("common-name", 5440, certificate="common")
        url = f"{self.URL}?sslrootcert=ca.crt&sslmode="
        self.compare(server, f"{url}verify-ca")
        self.compare(server, f"{url}verify-full", "common name doesn't count", psql_connects=True)

    def test_certificates_of_version_1(self):
        issue("between", "between", "ca", AUTHORITY)
        issue("old", "localhost", "between")
        issue("old-client", "certified", "ca")
        server = self.start_server("version-1", 5440, certificate="old")
        self.compare(server, self.URL)
        self.compare(server, f"{self.URL}?ssl_max_protocol_version=TLSv1.2&channel_binding=require")
        self.compare(server, f"{self.URL}?sslmode=verify-full&sslrootcert=ca.crt", REISSUE, psql_connects=True)
        self.compare(
            server, "postgres://certified@localhost:5440/postgres?sslcert=old-client.crt&sslkey=old-client.key"
        )

    def test_certificates_that_an_authority_may_not_issue(self):
        issue("limited", "limited", "ca", AUTHORITY, "nameConstraints=critical,permitted;DNS:example.com")
        issue("outside", "outside", "limited", "subjectAltName=DNS:localhost")
        issue("by-a-server", "localhost", "server", "subjectAltName=DNS:localhost")
        for port, name, refusal in (
            (5440, "outside", "NameConstraintViolation"),
            (5441, "by-a-server", "EndEntityUsedAsCa"),
        ):
            server = self.start_server(name, port, certificate=name)
            self.compare(server, f"{self.URL}?port={port}&sslmode=verify-full&sslrootcert=ca.crt", refusal)

    def test_a_name_that_ends_in_a_dot(self):
        issue("dotted", "db", "ca", "subjectAltName=DNS:db.test.,DNS:plain.test")
        server = self.start_server("dotted", 5440, certificate="dotted")
        url = f"{self.URL}?hostaddr=127.0.0.1&sslrootcert=ca.crt"
        self.compare(server, f"{url}&sslmode=verify-full&host=plain.test")
        self.compare(server, f"{url}&sslmode=verify-full&host=db.test.", "use sslmode=verify-ca", psql_connects=True)
        self.compare(server, f"{url}&sslmode=verify-ca&host=db.test.")

    def test_variables(self):
        server = self.start_server("variables", 5440)
        url = self.URL.replace("localhost", "127.0.0.1")
        full = {"PGSSLMODE": "verify-full", "PGSSLROOTCERT": "ca.crt"}
        self.compare(server, url, **full)
        self.compare(server, self.URL, "not valid for name", **full)
        self.compare(server, f"{self.URL}?sslmode=verify-ca", **full)
        self.compare(server, url, "PGSSLMODE", PGSSLMODE="verify-full")
        self.compare(server, url, "UnknownIssuer", PGSSLMODE="require", PGSSLROOTCERT="other-ca.crt")

        login = "host=127.0.0.1 port=5440 dbname=postgres user="
        self.compare(server, f"{login}certified", PGSSLCERT="certified.crt", PGSSLKEY="certified.key")
        self.compare(server, f"{login}plain", "no pg_hba.conf entry", PGREQUIRESSL="1")
        self.compare(server, f"{login}postgres", "channel binding", PGCHANNELBINDING="require")

        pod = self.compare(server, url, PGSSLCRL="none.crl")
        self.assertRegex(pod.log.read_text(), "WARN.*PGSSLCRL")


class Failover(Case):
    def test_pods_leave_a_primary_that_has_become_read_only(self):
        database = self.start_server("counts", 5440)
        for number, scope in enumerate(("SYSTEM", "DATABASE postgres", "ROLE shop")):
            with self.subTest(scope):
                self.switch_over(database, 5443 + 2 * number, scope)

    def switch_over(self, database, port, scope):
        primary = self.start_server(f"db-{port}", port)
        standby = self.start_server(f"db-{port + 1}", port + 1, primary=primary)
        url = f"postgres://shop:a%20b%40c@127.0.0.1:{port},127.0.0.1:{port + 1}/postgres"
        variables = {"TUMEN_ARBITER": url, "DATABASE_URL": database.url}
        pod = Pod(variables)
        self.addCleanup(pod.kill)
        wait_for("a ticket", lambda: pod.put("/meta/ticket", 11))

        primary.sql(f"ALTER {scope} SET default_transaction_read_only = on")
        primary.sql("SELECT pg_reload_conf()")
        pod.wait_for_log("the server is read-only")
        standby.sql("SELECT pg_promote()")
        standby.sql(f"BEGIN READ WRITE; ALTER {scope.replace('SYSTEM', 'ROLE shop')} RESET ALL; COMMIT")
        wait_for("a later ticket", lambda: pod.put("/meta/ticket", 39))

        primary.kill()
        pod.kill()
        successor = Pod(variables)
        self.addCleanup(successor.kill)
        wait_for("the next pod", lambda: successor.get("/ready"))
        self.assertIn("39", str(successor.get("/meta/ticket")))
        successor.kill()

    def test_pods_reach_the_promoted_standby_of_a_frozen_primary(self):
        database = self.start_server("meter", 5440)
        primary = self.start_server("db-1", 5441)
        standby = self.start_server("db-2", 5442, primary=primary)
        primary.sql("ALTER SYSTEM SET synchronous_standby_names = '*'")
        primary.sql("SELECT pg_reload_conf()")
        url = "postgres://shop:a%20b%40c@127.0.0.1:5441,localhost:5442/postgres"

        def start_pod(query):
            pod = Pod({"TUMEN_ARBITER": url + query, "DATABASE_URL": database.url})
            self.addCleanup(pod.kill)
            wait_for("a ready pod", lambda: pod.get("/ready"))
            return pod

        pods = [start_pod(""), start_pod("?target_session_attrs=primary")]
        cluster = pods[0].get("/cluster")["id"]
        wait_for("a copy", lambda: "copy=true" in primary.sql("TABLE tumen_arbiter"))

        primary.signal_all(signal.SIGSTOP)
        self.addCleanup(primary.signal_all, signal.SIGCONT)
        pods[0].wait_for_log("no answer yet")
        standby.sql("SELECT pg_promote()")
        promoted = time.monotonic()
        record = standby.sql("TABLE tumen_arbiter")
        wait_for("a renewal", lambda: standby.sql("TABLE tumen_arbiter") != record)
        print(f"\n    the record was renewed {time.monotonic() - promoted:.1f} s after the promotion", end=" ")

        copy = "SELECT record FROM tumen_arbiter WHERE cluster = 'shop/copy'"
        before = standby.sql(copy)
        wait_for("a change", lambda: pods[0].put("/meta/cursor", 1))
        changed = time.monotonic()
        wait_for("the next copy", lambda: standby.sql(copy) != before)
        print(f"\n    the copy was written {time.monotonic() - changed:.1f} s after the next change", end=" ")
        self.assertLess(time.monotonic() - changed, 5)

        # A new pod begins at the frozen host.
        pods.append(start_pod(""))
        wait_for("health", lambda: all(pod.get("/health/cluster")["status"] == "healthy" for pod in pods))
        self.assertEqual(pods[-1].get("/cluster")["id"], cluster)
