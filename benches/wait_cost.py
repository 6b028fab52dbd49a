#!/usr/bin/env python3
"""What `eccfg wait` costs the leader with many nodes: benches/wait_cost.py BINARY... [--nodes 300]

Each binary runs one server on the loopback address. The nodes are managed and have five services. They are in one ring, and
only report, within three seconds of each commit. The cost of a wait is the server's processor time for a commit with one, less that without.
"""

import argparse
import http.client
import json
import os
import socket
import ssl
import statistics
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any

ROUNDS = 5
SPREAD_S = 3.0
SERVICES = [f"service{number}" for number in range(5)]


class Cluster:
    def __init__(self, binary: str, root: Path) -> None:
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.port = free.getsockname()[1]
        self.binary = binary
        self.root = root
        self.nodes: dict[str, http.client.HTTPSConnection] = {}
        self.env = os.environ | {
            "HOME": str(root),
            "ECCLUSTER_CONFIG": str(root / "etc"),
            "ECCLUSTER_RUN": str(root / "run"),
            "ECCFG_SERVER": f"https://127.0.0.1:{self.port}",
            "ECCFG_WAIT": "no",
            "ECCFG_CA": str(root / "data/ca.pem"),
        }
        self.run("ecconfigd", "init", "--data", "data", "--node", "n1", "--listen", f"127.0.0.1:{self.port}")
        self.server = self.start("ecconfigd", "run", "--data", "data")

    def run(self, *arguments: str, **env: str) -> str:
        command = [self.binary, *arguments]
        return subprocess.run(command, cwd=self.root, env=self.env | env, check=True, capture_output=True).stdout.decode()

    def start(self, *arguments: str) -> subprocess.Popen[bytes]:
        quiet = subprocess.DEVNULL
        return subprocess.Popen([self.binary, *arguments], cwd=self.root, env=self.env, stdout=quiet, stderr=quiet)

    def await_ready(self) -> None:
        while self.start("eccfg", "node", "list").wait() != 0:
            time.sleep(0.2)

    def enroll(self, node: str) -> None:
        token = self.run("eccfg", "node", "token", "--client", "--node", node).strip()
        self.run("eccfg", "node", "enroll", "--token", token, "--node", node, ECCLUSTER_CONFIG=str(self.root / node))
        identity = self.root / node / "identity"
        context = ssl.create_default_context(cafile=identity / "ca.pem")
        context.load_cert_chain(identity / "cert.pem", identity / "key.pem")
        self.nodes[node] = http.client.HTTPSConnection("127.0.0.1", self.port, context=context)

    def commit(self, path: str, text: str) -> None:
        (self.root / "text").write_text(text)
        self.run("eccfg", "put", "text", path, "-m", "Change")

    def request(self, node: str, path: str, body: Any = None) -> bytes:
        connection = self.nodes[node]
        data = None if body is None else json.dumps(body)
        for is_last in (False, True):
            try:
                connection.request("POST" if data else "GET", path, data, {"Content-Type": "application/json"})
                response = connection.getresponse()
                break
            except OSError:
                # The server closes idle connections.
                connection.close()
                if is_last:
                    raise
        answer = response.read()
        assert response.status < 300, answer
        return answer

    def target(self) -> Any:
        node = next(iter(self.nodes))
        return json.loads(self.request(node, f"/api/v1/nodes/{node}"))["target"]

    def report(self, target: Any) -> None:
        progress = {"program": "agent", "version": "0.6.0+cluster.7", "state": "healthy"}
        progress |= {"serial": target["serial"], "repos": target["repos"]}
        report = {"progress": progress, "declarations": {"systems": ["debian"]}}
        for node in self.nodes:
            self.request(node, f"/api/v1/nodes/{node}/agent-report", report)
            time.sleep(SPREAD_S / len(self.nodes))

    def processor_s(self) -> float:
        fields = Path(f"/proc/{self.server.pid}/stat").read_text().split()
        return (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")

    def cost_s(self, text: str, is_awaited: bool) -> float:
        former = self.target()["repos"]
        self.commit(f"default/{SERVICES[0]}/conf", text)
        # The rollout begins after the commit.
        while (target := self.target())["repos"] == former:
            time.sleep(0.05)
        before = self.processor_s()
        wait = self.start("eccfg", "wait", str(target["repos"]["default"]["revision"])) if is_awaited else None
        self.report(target)
        assert wait is None or wait.wait() == 0
        return self.processor_s() - before


def measure(cluster: Cluster, nodes: int) -> str:
    cluster.await_ready()
    cluster.commit(".rollout.toml", "[[ring]]\n")
    for service in SERVICES:
        cluster.commit(f"default/{service}/conf", "first")
    table = "[service.{0}]\ninstall = [{{ from = '{0}', to = '/etc/{0}' }}]\nreload = ['true']\n"
    cluster.commit("default/services.toml", "".join(table.format(service) for service in SERVICES))
    for number in range(nodes):
        cluster.enroll(f"node{number}")
    cluster.report(cluster.target())
    alone = []
    awaited = []
    for number in range(ROUNDS):
        alone.append(cluster.cost_s(f"alone {number}", is_awaited=False))
        awaited.append(cluster.cost_s(f"awaited {number}", is_awaited=True))
    reports_s = statistics.median(alone)
    return f"reports {reports_s:.2f} s, a wait {statistics.median(awaited) - reports_s:.2f} s more"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", nargs="+", type=os.path.abspath)
    parser.add_argument("--nodes", type=int, default=300)
    arguments = parser.parse_args()
    for binary in arguments.binaries:
        with tempfile.TemporaryDirectory() as root:
            cluster = Cluster(binary, Path(root))
            try:
                print(f"{binary}: {measure(cluster, arguments.nodes)}", flush=True)
            finally:
                cluster.server.kill()
                cluster.server.wait()


if __name__ == "__main__":
    main()
