"""Postgres, the API server and pods. All ports are free in the network namespace of `.ci/arbiters`."""

import contextlib
import functools
import itertools
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from pathlib import Path

if [name for _, name in socket.if_nameindex()] != ["lo"]:
    raise SystemExit("these tests need a network namespace of their own; run .ci/arbiters")

# The logs stay here until the next run.
FOLDER = Path(os.environ["TARGET_DIR"], "arbiters")
shutil.rmtree(FOLDER, ignore_errors=True)
FOLDER.mkdir()

# No proxy, kubeconfig or database of the caller applies.
ENVIRONMENT = {"PATH": os.environ["PATH"], "HOME": str(FOLDER)}

DEPLOY = Path(__file__).resolve().parents[2] / "deploy"
MANIFEST = (DEPLOY / "fleet-arbiter.yaml").read_text()
TOKEN = "the-token-that-all-these-pods-share"
HEADERS = {"content-type": "application/json", "authorization": f"Bearer {TOKEN}"}


def run(command, *arguments):
    """Runs the words of `command` with further arguments, and returns the output."""
    words = [*command.split(), *arguments]
    ended = subprocess.run(words, cwd=FOLDER, env=ENVIRONMENT, capture_output=True, text=True, timeout=120)
    if ended.returncode != 0:
        raise OSError(f"{words}: {ended.stderr}")
    return ended.stdout.strip()


def wait_for(what, condition):
    """Returns the first true result. An `OSError` counts as false."""
    deadline = time.monotonic() + 90
    while time.monotonic() < deadline:
        try:
            last = condition()
            if last:
                return last
        except OSError as error:
            last = error
        time.sleep(0.25)
    raise AssertionError(f"waited in vain for {what}: {last}; see the logs in {FOLDER}")


@functools.cache
def create_certificates():
    """Creates two authorities, and the first one's certificates for the servers, their administrator and a role."""
    request = "openssl req -x509 -noenc -newkey ec -pkeyopt ec_paramgen_curve:P-256"
    for name in "ca", "other-ca":
        run(f"{request} -subj /CN={name} -keyout {name}.key -out {name}.crt")
    for name, group in ("server", "servers"), ("admin", "system:masters"), ("certified", "roles"):
        run(
            f"{request} -subj /CN={name}/O={group} -keyout {name}.key -out {name}.crt -CA ca.crt -CAkey ca.key"
            " -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"
        )


def metric(address, name):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(urllib.request.Request(f"http://{address}/metrics", headers=HEADERS), timeout=5) as response:
        lines = response.read().decode().splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith(f"{name} "))


class Process:
    def __init__(self, name, words, variables=None):
        self.name = name
        self.words = words
        self.variables = ENVIRONMENT | (variables or {})
        self.log = FOLDER / f"{name}.log"
        self.start()

    def start(self):
        with self.log.open("a") as log:
            self.process = subprocess.Popen(self.words, cwd=FOLDER, env=self.variables, stdout=log, stderr=log)

    def kill(self, how=signal.SIGKILL):
        self.process.send_signal(how)
        self.process.wait()


class Postgres(Process):
    """A server that admits the role `shop` with TLS and a password, and `certified` with a certificate."""

    # Postgres refuses to run as root.
    AS_USER = "unshare --map-user=1000"
    SOCKETS = tempfile.TemporaryDirectory()
    ACCESS = """
        host all postgres 127.0.0.0/8 trust
        host replication postgres 127.0.0.0/8 trust
        hostnossl all plain 127.0.0.0/8 trust
        local all all trust
        hostssl all shop 127.0.0.0/8 scram-sha-256
        hostssl all certified 127.0.0.0/8 cert
    """

    def __init__(self, name, port, primary=None, certificate="server"):
        """With a `primary` the server is its standby."""
        self.url = f"postgres://postgres@127.0.0.1:{port}/postgres?sslmode=disable"
        if primary:
            run(f"{self.AS_USER} pg_basebackup --no-sync -c fast --write-recovery-conf -D {name} -d {primary.url}")
        else:
            run(f"{self.AS_USER} initdb --no-sync --username postgres {name}")
        (FOLDER / name / "pg_hba.conf").write_text(self.ACCESS)
        command = f"""{self.AS_USER} postgres -D {name} -p {port} -h 0.0.0.0
            --unix_socket_directories={self.SOCKETS.name}
            --synchronous_commit=off --autovacuum=off --dynamic_shared_memory_type=mmap
            --ssl=on --ssl_cert_file=../{certificate}.crt --ssl_key_file=../{certificate}.key --ssl_ca_file=../ca.crt"""
        super().__init__(name, command.split())

    def start(self):
        super().start()
        wait_for("Postgres", lambda: self.sql("SELECT 1"))

    def kill(self):
        # It ends all processes of the server as a crash does.
        super().kill(signal.SIGQUIT)

    def signal_all(self, how):
        """Freezes or thaws the server. The kernel still accepts its connections."""
        self.process.send_signal(how)
        for child in Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().split():
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(child), how)

    def sql(self, statements):
        return run(f"psql --quiet --no-align --tuples-only {self.url} --command", statements)


class ApiServer(Process):
    def __init__(self):
        command = """kube-apiserver --etcd-servers http://127.0.0.1:2379 --authorization-mode RBAC
            --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --endpoint-reconciler-type none
            --tls-cert-file server.crt --tls-private-key-file server.key --client-ca-file ca.crt
            --service-account-key-file server.crt --service-account-signing-key-file server.key
            --service-account-issuer https://127.0.0.1:6443 --service-cluster-ip-range 10.0.0.0/24"""
        super().__init__("kube-apiserver", command.split())

    def start(self):
        super().start()
        wait_for("the API server", lambda: self.kubectl("get --raw /readyz"))

    def start_scheduler(self):
        config = "kubectl config --kubeconfig kubeconfig"
        run(f"{config} set-cluster test --server https://127.0.0.1:6443 --certificate-authority ca.crt")
        run(f"{config} set-credentials admin --client-certificate admin.crt --client-key admin.key")
        run(f"{config} set-context test --cluster test --user admin")
        run(f"{config} use-context test")
        command = "kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0"
        return Process("kube-scheduler", command.split())

    def kubectl(self, command, *arguments):
        access = "--certificate-authority ca.crt --client-certificate admin.crt --client-key admin.key"
        return run(f"kubectl --server https://127.0.0.1:6443 {access} {command}", *arguments)


class Pod(Process):
    """The example with the manifest's variables, volumes, probes and read-only root, and a new host name and address.

    Its volumes are below its own folder, and the folder `run` is its `/var/run`.
    """

    numbers = itertools.count(1)

    def __init__(self, variables, example="fleet"):
        number = next(self.numbers)
        name = f"pod-{number}"
        self.http = f"127.0.0.1:{8000 + number}"
        self.root = FOLDER / name

        declared = dict(re.findall(r'name: (\w+), value: "?(.*?)"? }', MANIFEST))
        # These pods serve HTTP only on loopback. `.ci/deploy` runs the container that issues a real pod's certificate.
        declared = {key: value for key, value in declared.items() if not key.startswith("TUMEN_TLS_")}
        paths = {key: f"{self.root}{value}" for key, value in declared.items() if value.startswith("/")}
        own = {
            "TUMEN_LISTEN": f"127.0.0.1:{7100 + number}",
            "TUMEN_HTTP_ADDR": self.http,
            # Between real pods, a refused connection proves nothing.
            "TUMEN_CRASH_PROOF": "never",
            "HOME": str(self.root),
        }
        variables = declared | paths | own | variables

        script = " && ".join([f"hostname {name}", *self.prepare_mounts(), 'exec "$0"'])
        cookie = variables.pop("TUMEN_COOKIE", "the-cookie-that-all-these-pods-share")
        for key, secret in ("TUMEN_COOKIE_FILE", cookie), ("TUMEN_HTTP_TOKEN_FILE", TOKEN):
            Path(paths[key]).write_text(secret)
            Path(paths[key]).chmod(0o440)
        program = Path(os.environ["TARGET_DIR"], "debug/examples", example)
        super().__init__(name, ["unshare", "--uts", "--mount", "sh", "-c", script, program], variables)

    def prepare_mounts(self):
        """Creates the volumes, and returns the commands for the pod's own mount namespace."""
        (FOLDER / "run").mkdir(exist_ok=True)
        mounts = ["--bind run /var/run", f"--bind {self.root.name} {self.root.name}"]
        for path, is_read_only in re.findall(r"mountPath: ([\w/]+)(, readOnly: true)?", MANIFEST):
            Path(f"{self.root}{path}").mkdir(parents=True, exist_ok=True)
            if not is_read_only:
                mounts.append(f"--bind {self.root.name}{path} {self.root.name}{path}")
        mounts += [f"-o remount,bind,ro {path}" for path in (self.root.name, "/")]
        return [f"mount --no-mtab {mount}" for mount in mounts]

    def passes_probes(self):
        return all(self.get(path) for path in re.findall(r'httpGet: { path: "?([^",]+)', MANIFEST))

    def put(self, path, value):
        return self.get(path, json.dumps(value).encode(), "PUT")

    def get(self, path, body=None, method="GET"):
        request = urllib.request.Request(f"http://{self.http}{path}", body, HEADERS, method=method)
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(request, timeout=5) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            raise OSError(error.read().decode()) from None

    def doctor(self):
        return self.command("doctor")

    def command(self, line):
        return self.run_command(line).stdout

    def run_command(self, line):
        words = [Path(os.environ["TARGET_DIR"], "debug/tumen"), *line.split()]
        variables = ENVIRONMENT | {"TUMEN_HTTP": f"http://{self.http}", "TUMEN_HTTP_TOKEN": TOKEN}
        return subprocess.run(words, env=variables, capture_output=True, text=True, timeout=60)

    def wait_for_log(self, text):
        wait_for(f"{text!r} in the log of {self.name}", lambda: text in self.log.read_text())
