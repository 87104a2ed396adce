"""tumen with disks and three replicas."""

import json
import os
import tempfile
from abc import abstractmethod

import tools
from clients import HOST, http
from errors import CompareError
from load import Generator, Load, Outcome, Request
from programs import ENVIRONMENT, Programs
from servers import Servers
from systems.cluster import Cluster, Stored, peer_port


class Tumen(Cluster):
    def __init__(self, programs: Programs, mode: str, crash_proof: str = "loopback") -> None:
        super().__init__(programs)
        self._mode = mode
        self._crash_proof = crash_proof
        self._secrets = ""

    @abstractmethod
    def command(self) -> list[object]:
        """Runs a node that takes its settings from the environment."""

    def versions(self) -> dict[str, str]:
        return {"tumen": self.programs.tumen.version()}

    def start(self, servers: Servers) -> None:
        # The nodes generate their cookie here, and a caller node reads it.
        self._secrets = f"{servers.folder}/secrets"
        for port in self.ports:
            servers.spawn(
                port,
                *self.command(),
                TUMEN_NAME=f"n{port}",
                TUMEN_MODE=self._mode,
                TUMEN_CRASH_PROOF=self._crash_proof,
                TUMEN_HTTP_ADDR=f"{HOST}:{port}",
                TUMEN_LISTEN=f"{HOST}:{peer_port(port)}",
                TUMEN_JOIN=",".join(f"{HOST}:{peer_port(other)}" for other in self.ports),
                TUMEN_BOOTSTRAP_EXPECT="3",
                TUMEN_MIN_NODES="3",
                TUMEN_DATA_DIR=f"{servers.folder}/data{port}",
                TUMEN_STATE_DIR=f"{servers.folder}/state{port}",
                TUMEN_LOG_FILTER="warn",
                # The load generator sends no token.
                TUMEN_HTTP_OPEN="true",
                XDG_STATE_HOME=self._secrets,
            )
        servers.wait_for("ready nodes", lambda: all(http("GET", port, "/ready") for port in self.ports))
        servers.wait_for("three replicas of each partition", self._is_replicated)
        mode = http("GET", self.ports[0], "/cluster").json()["mode"]
        if mode != self._mode:
            raise CompareError(f"the cluster runs in the mode {mode}, and not {self._mode}")

    def leader(self) -> int | None:
        name = http("GET", self.ports[0], "/cluster").json()["leader"]
        return int(name.removeprefix("n")) if name else None

    def _is_replicated(self) -> bool:
        partitions = http("GET", self.ports[0], "/partitions").json()["partitions"]
        return all(len(partition["replica_nodes"]) == 2 for partition in partitions)


class Entities(Tumen):
    request = Request("http", "POST /entities/counter/", "/add")

    def command(self) -> list[object]:
        return [self.programs.counter.path]

    def versions(self) -> dict[str, str]:
        # The counter has no `--version`. It is built together with the command.
        self.programs.counter.require()
        return super().versions()

    def stored(self, ports: list[int]) -> Stored:
        *rows, last = http("GET", ports[0], "/state/entities/counter").json_lines()
        return Stored(keys=last["end"], writes=sum(row["state"] for row in rows))


class EntitiesFromCaller(Entities):
    """A caller node sends each write straight to its primary, as Valkey's client does."""

    def send(self, generator: Generator, load: Load, keys: int) -> Outcome:
        if load.pattern != "random":
            return super().send(generator, load, keys)

        before = os.times()
        with tempfile.TemporaryDirectory() as home:
            settings = {
                "HOME": home,
                "XDG_STATE_HOME": self._secrets,
                "TOKIO_WORKER_THREADS": "1",
                "TUMEN_CALLER": "true",
                "TUMEN_HTTP_ADDR": "off",
                "TUMEN_LISTEN": f"{HOST}:0",
                "TUMEN_JOIN": f"{HOST}:{peer_port(load.ports[0])}",
            }
            command = [*self.command(), load.connections, load.seconds, keys]
            printed = tools.output(*command, env=ENVIRONMENT | settings, seconds=load.seconds + 60)
        after = os.times()

        spent = after.children_user + after.children_system - before.children_user - before.children_system
        return Outcome(
            **json.loads(printed),
            failed=0,
            pause_ms=0,
            pause_before_kill_ms=0,
            recovered=True,
            client_cores=spent / load.seconds,
        )


class KeyValue(Tumen):
    request = Request("http", "PUT /kv/")
    _own_puts = 0

    def command(self) -> list[object]:
        return [self.programs.tumen.path, "node"]

    def stored(self, ports: list[int]) -> Stored:
        port = ports[0]
        keys = 0
        puts = 0
        for partition in range(len(http("GET", port, "/partitions").json()["partitions"])):
            *rows, last = http("GET", port, f"/backup/kinds/kv/partition-{partition}").json_lines()
            keys += last["end"]
            if rows:
                # An ETag counts the puts of its partition, so one more put reveals their number.
                puts += int(http("PUT", port, f"/kv/{rows[0]['key']}", 1).headers["etag"].strip('"'))
                self._own_puts += 1
        return Stored(keys=keys, writes=puts - self._own_puts)
