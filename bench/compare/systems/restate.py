"""Restate: three nodes, and one process of Node.js that runs counter.mjs."""

import json
import shutil
from pathlib import Path

from clients import HOST, http
from load import Request
from servers import Servers
from systems.cluster import Cluster, Stored, peer_port

HANDLER_PORT = 25140


class Restate(Cluster):
    request = Request("http", "POST /counter/", "/add")
    # Node.js compiles the handler while it runs.
    warm_up_seconds = 3

    def versions(self) -> dict[str, str]:
        sdk = self.programs.node_modules.require() / "@restatedev/restate-sdk/package.json"
        return {
            "Restate": self.programs.restate.version(),
            "Restate's SDK": json.loads(sdk.read_text())["version"],
            "Node.js": self.programs.node.version(),
        }

    def start(self, servers: Servers) -> None:
        for port in self.ports:
            config = servers.folder / f"{port}.toml"
            config.write_text(self._config(port))
            servers.spawn(port, self.programs.restate.path, "--no-logo", "--config-file", config)
        self._start_handler(servers)
        servers.wait_for(
            "three metadata members",
            lambda: all("Run as member" in servers.log(port).read_text() for port in self.ports),
        )
        handler = {"uri": f"http://{HOST}:{HANDLER_PORT}"}
        servers.wait_for("the deployment", lambda: http("POST", admin_port(self.ports[0]), "/deployments", handler))
        servers.wait_for("the partitions", lambda: self.stored(list(self.ports)))
        servers.wait_for("the service", lambda: all(map(has_service, self.ports)))

    def leader(self) -> int:
        """Each partition has its own leader. This is the node that has provisioned the cluster."""
        return self.ports[0]

    def stored(self, ports: list[int]) -> Stored:
        query = "select count(*) as keys, sum(cast(value_utf8 as bigint)) as writes from state"
        row = http("POST", admin_port(ports[0]), "/query", {"query": query}).json()["rows"][0]
        return Stored(keys=row["keys"], writes=row.get("writes") or 0)

    def _start_handler(self, servers: Servers) -> None:
        # Node.js looks for modules beside the script.
        script = shutil.copy(Path(__file__).parents[1] / "counter.mjs", servers.folder)
        (servers.folder / "node_modules").symlink_to(self.programs.node_modules.path)
        node = self.programs.node.path
        servers.spawn(HANDLER_PORT, node, script, HANDLER_PORT, RESTATE_LOGGING="ERROR", NODE_ENV="production")

    def _config(self, port: int) -> str:
        members = [f"http://{HOST}:{peer_port(other)}" for other in self.ports]
        return f"""
            disable-telemetry = true
            node-name = "n{port}"
            base-dir = "data{port}"
            listen-mode = "tcp"
            bind-ip = "{HOST}"
            advertised-host = "{HOST}"
            bind-port = {peer_port(port)}
            tokio_console_bind-port = {port + 30}
            auto-provision = {json.dumps(port == self.leader())}
            default-replication = 2
            default-num-partitions = 24
            default-journal-retention = "0s"
            log-filter = "warn,restate_metadata_server=info"
            log-format = "json"
            metadata-client.addresses = {json.dumps(members)}
            admin.bind-port = {admin_port(port)}
            admin.disable-web-ui = true
            ingress.bind-port = {port}
        """


def admin_port(port: int) -> int:
    return port + 20


def has_service(port: int) -> bool:
    return "counter" in http("GET", port, "/restate/health").json()["services"]
