"""etcd with its default settings."""

from base64 import b64encode

from clients import HOST, http
from load import Request
from servers import Servers
from systems.cluster import RETRY_AFTER_MS, Cluster, Stored, peer_port


class Etcd(Cluster):
    request = Request("grpc")
    failover_timeout_ms = RETRY_AFTER_MS

    def versions(self) -> dict[str, str]:
        return {"etcd": self.programs.etcd.version()}

    def start(self, servers: Servers) -> None:
        members = ",".join(f"{port}=http://{HOST}:{peer_port(port)}" for port in self.ports)
        for port in self.ports:
            servers.spawn(
                port,
                self.programs.etcd.path,
                f"--name={port}",
                f"--data-dir=data{port}",
                f"--listen-client-urls=http://{HOST}:{port}",
                f"--advertise-client-urls=http://{HOST}:{port}",
                f"--listen-peer-urls=http://{HOST}:{peer_port(port)}",
                f"--initial-advertise-peer-urls=http://{HOST}:{peer_port(port)}",
                f"--initial-cluster={members}",
                "--logger=zap",
                "--log-level=error",
            )
        servers.wait_for("healthy members", lambda: all(map(is_healthy, self.ports)))

    def leader(self) -> int | None:
        return next(filter(is_leader, self.ports), None)

    def stored(self, ports: list[int]) -> Stored:
        # For etcd, a range from and to the zero byte means all keys.
        zero = b64encode(b"\0").decode()
        rows = http("POST", ports[0], "/v3/kv/range", {"key": zero, "range_end": zero}).json().get("kvs", [])
        return Stored(keys=len(rows), writes=sum(int(row["version"]) for row in rows))


def is_healthy(port: int) -> bool:
    return bool(http("GET", port, "/health").json()["health"] == "true")


def is_leader(port: int) -> bool:
    status = http("POST", port, "/v3/maintenance/status", {}).json()
    return bool(status.get("leader") == status["header"]["member_id"])
