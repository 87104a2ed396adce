"""What the measurement needs from a system."""

from abc import ABC, abstractmethod
from dataclasses import dataclass

from load import PATIENT_TIMEOUT_MS, Generator, Load, Outcome, Request
from programs import Programs
from servers import Servers

# For systems that leave it to the client to repeat a write during a failover.
RETRY_AFTER_MS = 250


@dataclass(frozen=True)
class Stored:
    keys: int
    writes: int


class Cluster(ABC):
    """Three nodes, each known by the port on which it serves clients."""

    ports = (25101, 25102, 25103)
    request: Request
    warm_up_seconds = 1
    failover_timeout_ms = PATIENT_TIMEOUT_MS

    def __init__(self, programs: Programs) -> None:
        self.programs = programs

    @abstractmethod
    def versions(self) -> dict[str, str]:
        """Fails if a program is missing."""

    @abstractmethod
    def start(self, servers: Servers) -> None:
        """Returns when the cluster serves, and would survive the loss of a node."""

    @abstractmethod
    def leader(self) -> int | None:
        """`None` during an election."""

    @abstractmethod
    def stored(self, ports: list[int]) -> Stored:
        """Counts the cluster's data by way of these nodes."""

    def send(self, generator: Generator, load: Load, keys: int) -> Outcome:
        return generator.run(self.request, load, keys)

    def writable(self, leader_first: list[int]) -> list[int]:
        """The nodes that take writes."""
        return leader_first

    def failover_ports(self, victim: int, survivors: list[int]) -> list[int]:
        """The nodes that the client uses before and after the kill."""
        return survivors


def peer_port(port: int) -> int:
    """The port on which a node serves the other nodes."""
    return port + 10
