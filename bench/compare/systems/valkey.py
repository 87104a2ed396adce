"""Valkey: a primary, two replicas and three sentinels."""

from clients import HOST, resp
from errors import CompareError
from load import Request
from servers import Servers
from systems.cluster import RETRY_AFTER_MS, Cluster, Stored

SENTINEL_PORTS = (25111, 25112, 25113)

NODE_CONFIG = """\
bind {host}
port {port}
dir data{port}
save ""
appendonly yes
appendfsync everysec
repl-diskless-sync-delay 0
"""

# By default a sentinel waits for 30 s. This one waits as long as etcd does.
SENTINEL_CONFIG = """\
bind {host}
port {port}
sentinel announce-ip {host}
sentinel monitor counters {host} {primary} 2
sentinel down-after-milliseconds counters 1000
sentinel failover-timeout counters 3000
"""


class Valkey(Cluster):
    request = Request("resp")
    failover_timeout_ms = RETRY_AFTER_MS

    def versions(self) -> dict[str, str]:
        return {"Valkey": self.programs.valkey.version()}

    def start(self, servers: Servers) -> None:
        primary = self.ports[0]
        for port in self.ports:
            (servers.folder / f"data{port}").mkdir()
            config = servers.folder / f"{port}.conf"
            config.write_text(NODE_CONFIG.format(host=HOST, port=port))
            role = [] if port == primary else ["--replicaof", HOST, primary]
            servers.spawn(port, self.programs.valkey.path, config, *role)
        servers.wait_for("two replicas", lambda: resp(primary, "INFO", "replication").count("state=online") == 2)

        for port in SENTINEL_PORTS:
            config = servers.folder / f"{port}.conf"
            config.write_text(SENTINEL_CONFIG.format(host=HOST, port=port, primary=primary))
            servers.spawn(port, self.programs.valkey.path, config, "--sentinel")
        servers.wait_for("three sentinels", lambda: all(map(knows_all_servers, SENTINEL_PORTS)))

    def leader(self) -> int | None:
        return next(filter(is_primary, self.ports), None)

    def stored(self, ports: list[int]) -> Stored:
        primary = next(filter(is_primary, ports), None)
        if primary is None:
            raise CompareError("no node is the primary")
        keys = resp(primary, "KEYS", "*")
        return Stored(keys=len(keys), writes=sum(map(int, resp(primary, "MGET", *keys))))

    def writable(self, leader_first: list[int]) -> list[int]:
        return leader_first[:1]

    def failover_ports(self, victim: int, survivors: list[int]) -> list[int]:
        # Replicas refuse writes. The client finds the primary by trying each node.
        return [victim, *survivors]


def is_primary(port: int) -> bool:
    return bool(resp(port, "ROLE")[0] == "master")


def knows_all_servers(sentinel: int) -> bool:
    return "slaves=2,sentinels=3" in resp(sentinel, "INFO", "sentinel")
