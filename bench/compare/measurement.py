"""One round of one system: start, fill, measure the rates, verify, kill a node, verify again."""

import os
import shutil
import sys
import tempfile
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from errors import CompareError
from load import Generator, Load, Outcome
from programs import Programs
from servers import Servers
from systems import System
from systems.cluster import Cluster

CONNECTIONS = 64
FILL_SECONDS_MAX = 25
FAILOVER_CONNECTIONS = 24
FAILOVER_SECONDS_MAX = 26
# Of the system's rate. Under full load, the pause would include the time to work off a queue.
FAILOVER_SHARE = 0.25
FAILOVER_INTERVAL_MS_MIN = 2


@dataclass(frozen=True)
class Method:
    seconds: int
    keys: int
    failover: bool


@dataclass
class Round:
    """A figure that was not measured is `None`."""

    load_average: float
    one_connection: Outcome | None = None
    many_connections: Outcome | None = None
    processor_us: float | None = None
    memory_mib: float | None = None
    failover: Outcome | None = None
    error: str | None = None


def measure(system: System, programs: Programs, generator: Generator, method: Method, data: Path) -> Round:
    result = Round(load_average=os.getloadavg()[0])
    folder = Path(tempfile.mkdtemp(prefix="cluster-", dir=data))
    try:
        with closing(Servers(folder)) as servers:
            cluster = system.create(programs)
            cluster.start(servers)
            Measurement(cluster, servers, generator, method).run(system, result)
    except CompareError as error:
        result.error = str(error)
        progress(f"FAILED: {error}; data and logs stay in {folder}")
    finally:
        if result.error is None:
            shutil.rmtree(folder)
    return result


class Measurement:
    """Counts all writes to a running cluster, so that they can be verified."""

    def __init__(self, cluster: Cluster, servers: Servers, generator: Generator, method: Method) -> None:
        self._cluster = cluster
        self._servers = servers
        self._generator = generator
        self._method = method
        self._acknowledged = 0
        self._failed = 0

    def run(self, system: System, result: Round) -> None:
        ports = self._cluster.writable(self._leader_first())
        fill = self._send(Load("fill", ports, CONNECTIONS, FILL_SECONDS_MAX))
        if system.has_rates:
            self._measure_rates(ports, result)
        self._verify(ports, keys_min=fill.acknowledged)
        if not (self._method.failover and system.has_failover):
            return

        survivors = self._leader_first()
        victim = survivors.pop(1 if system.kills_follower else 0)
        result.failover = self._kill(victim, survivors, (result.many_connections or fill).rate)
        self._verify(survivors, keys_min=fill.acknowledged)

    def _leader_first(self) -> list[int]:
        leader = self._servers.wait_for("a leader", self._cluster.leader)
        return sorted(self._cluster.ports, key=lambda port: port != leader)

    def _measure_rates(self, ports: list[int], result: Round) -> None:
        seconds = self._method.seconds
        self._send(Load("random", ports, CONNECTIONS, min(self._cluster.warm_up_seconds, seconds)))
        result.one_connection = self._send(Load("random", ports, 1, seconds))
        before = self._servers.processor_seconds()
        many = self._send(Load("random", ports, CONNECTIONS, seconds))
        result.processor_us = (self._servers.processor_seconds() - before) * 1e6 / many.acknowledged
        result.many_connections = many
        result.memory_mib = self._servers.memory_mib()
        progress(f"{many.rate:,.0f} writes/s; the client took {many.client_cores:.0%} of a core")

    def _kill(self, victim: int, survivors: list[int], rate: float) -> Outcome:
        load = Load(
            "failover",
            self._cluster.failover_ports(victim, survivors),
            FAILOVER_CONNECTIONS,
            FAILOVER_SECONDS_MAX,
            timeout_ms=self._cluster.failover_timeout_ms,
            interval_ms=max(FAILOVER_INTERVAL_MS_MIN, 1000 * FAILOVER_CONNECTIONS / (rate * FAILOVER_SHARE)),
            victim=self._servers.pid(victim),
        )
        outcome = self._send(load)
        self._servers.forget_killed(victim)
        if not outcome.recovered:
            raise CompareError(f"writes still stalled after the kill, at the end of {load.seconds} s")
        progress(f"longest pause {outcome.pause_ms:,.0f} ms; before the kill {outcome.pause_before_kill_ms:,.0f} ms")
        return outcome

    def _send(self, load: Load) -> Outcome:
        outcome = self._cluster.send(self._generator, load, self._method.keys)
        if outcome.acknowledged == 0:
            raise CompareError(f"all {outcome.failed} writes of the pattern `{load.pattern}` failed")
        self._acknowledged += outcome.acknowledged
        self._failed += outcome.failed
        return outcome

    def _verify(self, ports: list[int], keys_min: int) -> None:
        """Each acknowledged write must be stored. A failed or abandoned one may be."""
        stored = self._servers.wait_for("the stored data", lambda: self._cluster.stored(ports))
        counts = f"{stored.writes:,} writes stored, {self._acknowledged:,} acknowledged, {self._failed:,} failed"
        if not self._acknowledged <= stored.writes <= self._acknowledged + self._failed:
            raise CompareError(f"writes were lost or repeated: {counts}")
        if not keys_min <= stored.keys <= self._method.keys:
            raise CompareError(f"{stored.keys:,} keys are stored, and not {keys_min:,} to {self._method.keys:,}")
        progress(f"verified: {counts}")


def progress(text: str) -> None:
    print(f"  {text}", file=sys.stderr)
