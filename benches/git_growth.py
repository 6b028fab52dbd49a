#!/usr/bin/env python3
"""Measures how the git server's costs grow: repositories of 1, 10 and 100 times the size, on one server.

    cargo build --release -p eccluster
    benches/git_growth.py target/release/eccluster /tmp/git-growth [--largest 10] [histories | nodes | large]…

The smallest size is 100 commits and 400 files in directories of 100. The whole takes half an hour; its parts can be run
one by one. For each size a row has the server's CPU time, the time that passes and the server's peak memory. Where the
work grows with the size, it also has the time of one unit, which should not rise. A control group counts the CPU time,
which needs root.
"""
import argparse
import base64
import concurrent.futures
import contextlib
import functools
import http.client
import json
import os
import random
import select
import shutil
import signal
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Callable

PARTS = ("histories", "nodes", "large")
parser = argparse.ArgumentParser()
parser.add_argument("program")
parser.add_argument("dir")
parser.add_argument("parts", nargs="*", default=PARTS, metavar=" | ".join(PARTS))
parser.add_argument("--largest", type=int, default=100, help="times the smallest size")
OPTIONS = parser.parse_intermixed_args()

PROGRAM, DIR = os.path.abspath(OPTIONS.program), os.path.abspath(OPTIONS.dir)
COMMITS, FILES = 100, 400
SCALES = tuple(scale for scale in (1, 10, 100) if scale <= OPTIONS.largest)
GROUP = next(path for path in ("/sys/fs/cgroup/cpuacct", "/sys/fs/cgroup") if os.path.exists(path)) + "/git-growth"
ENV = {**os.environ, "GIT_CONFIG_NOSYSTEM": "1", "GIT_CONFIG_GLOBAL": "/dev/null", "GIT_TERMINAL_PROMPT": "0",
       # As root, `init` would write to /etc.
       "ECCLUSTER_CONFIG": f"{DIR}/config"}


def read(path: str) -> str:
    with open(path) as file:
        return file.read()


def run(*arguments: str, cwd: str, stdin: bytes | None = None) -> str:
    done = subprocess.run(arguments, cwd=cwd, env=ENV, input=stdin, stdout=subprocess.PIPE, check=True)
    return done.stdout.decode().strip()


def path_of(number: int) -> str:
    """A directory has at most 100 entries."""
    return f"default/{number // 10_000}/{number // 100 % 100}/{number % 100}.conf"


def address_list(count: int, changed: int = -1) -> str:
    return "".join(f"10.{n >> 16}.{n >> 8 & 255}.{n & 255}{'  # x' if n == changed else ''}\n" for n in range(count))


def new_commit(branch: str, second: int) -> str:
    """The beginning of a commit for `git fast-import`."""
    return f"commit refs/heads/{branch}\ncommitter B <b@e> {second} +0000\ndata 6\nchange\n"


def new_file(path: str, text: str) -> str:
    return f"M 100644 inline {path}\ndata {len(text)}\n{text}\n"


def make_repository(path: str, scale: int) -> None:
    """Each commit changes one file. One list and one directory grow with the scale, too, and are not changed."""
    run("git", "init", "-q", "--bare", "-b", "main", path, cwd=DIR)
    stream = []
    for commit in range(COMMITS * scale):
        stream.append(new_commit("main", 1_700_000_000 + commit))
        if commit == 0:
            for number in range(FILES * scale):
                stream.append(new_file(path_of(number), f"number = {number}\n"))
                stream.append(new_file(f"default/large/{number}.conf", ""))
            stream.append(new_file("default/list.txt", address_list(FILES * scale)))
        else:
            stream.append(new_file(path_of(commit % (FILES * scale)), f"revision = {commit}\n"))
    run("git", "fast-import", "--quiet", cwd=path, stdin="".join(stream).encode())
    run("git", "gc", "-q", cwd=path)


class Server:
    """ecconfigd with its processes in a control group."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        os.makedirs(GROUP, exist_ok=True)
        stack.callback(self.remove_group)
        self.data, self.port_file = f"{DIR}/data", f"{DIR}/port"
        run(PROGRAM, "ecconfigd", "init", "--data", self.data, "--node", "n1", "--listen", "127.0.0.1:0", cwd=DIR)
        self.password = read(f"{self.data}/admin-password").strip()
        login = base64.b64encode(f"admin:{self.password}".encode()).decode()
        self.headers, self.thread = {"Authorization": f"Basic {login}"}, threading.local()
        self.start()
        stack.callback(self.end)

    def start(self) -> None:
        with contextlib.suppress(FileNotFoundError):
            os.remove(self.port_file)

        def join_group() -> None:
            with open(f"{GROUP}/cgroup.procs", "w") as members:
                members.write(str(os.getpid()))

        command = [PROGRAM, "ecconfigd", "run", "--data", self.data, "--port-file", self.port_file]
        with open(f"{DIR}/server.log", "a") as log:
            # No other thread runs yet that could hold a lock which `join_group` needs.
            self.process = subprocess.Popen(command, env=ENV, stdout=log, stderr=log,
                                            preexec_fn=join_group)  # noqa: PLW1509
        while not os.path.exists(self.port_file) or not read(self.port_file).strip():
            time.sleep(0.005)
        self.port = int(read(self.port_file).strip().rsplit(":", 1)[-1])
        while True:
            with contextlib.suppress(OSError, http.client.HTTPException):
                if self.exchange("GET", "/readyz")[0] == 200:
                    return
            time.sleep(0.005)

    def end(self) -> None:
        self.process.send_signal(signal.SIGTERM)
        self.process.wait()

    def restart(self, _: int) -> None:
        self.end()
        self.start()

    def remove_group(self) -> None:
        while read(f"{GROUP}/cgroup.procs"):
            time.sleep(0.05)
        os.rmdir(GROUP)

    def cpu_ms(self) -> float:
        if os.path.exists(f"{GROUP}/cpuacct.usage"):
            return int(read(f"{GROUP}/cpuacct.usage")) / 1e6
        return int(read(f"{GROUP}/cpu.stat").split()[1]) / 1e3

    def memory_mb(self) -> float:
        """The peak since the last call."""
        status = read(f"/proc/{self.process.pid}/status").split("VmHWM:")[1]
        with open(f"/proc/{self.process.pid}/clear_refs", "w") as clear:
            clear.write("5")
        return int(status.split()[0]) / 1024

    def connect(self) -> http.client.HTTPSConnection:
        return http.client.HTTPSConnection("127.0.0.1", self.port, context=ssl._create_unverified_context())

    def exchange(self, method: str, path: str, body: bytes | None = None, **headers: str) -> tuple[int, bytes]:
        """Over the thread's connection, which stays open."""
        if not hasattr(self.thread, "connection"):
            self.thread.connection = self.connect()
        connection = self.thread.connection
        # The server closes an idle connection. The request then opens another one.
        if connection.sock and select.select([connection.sock], [], [], 0)[0]:
            connection.close()
        try:
            headers = {name.replace("_", "-"): value for name, value in headers.items()}
            connection.request(method, path, body, {**self.headers, **headers})
            response = connection.getresponse()
            return response.status, response.read()
        except (OSError, http.client.HTTPException):
            del self.thread.connection
            raise

    def request(self, method: str, path: str, body: bytes | None = None, **headers: str) -> bytes:
        status, content = self.exchange(method, path, body, **headers)
        if status >= 300 or b"ERR " in content[:20]:
            sys.exit(f"{method} {path}: {status} {content[:300]!r}")
        return content

    def commit(self, repo: str, files: dict[str, str]) -> str:
        """Returns the commit's id."""
        head = json.loads(self.request("GET", f"/api/v1/repos/{repo}/head"))
        changes = [{"path": path, "content": text} for path, text in files.items()]
        body = json.dumps({"base": head["revision"], "message": "bench", "changes": changes}).encode()
        answer = self.request("POST", f"/api/v1/repos/{repo}/commits", body, Content_Type="application/json")
        return str(json.loads(answer)["commit"])

    def push(self, repo: str, *refs: str) -> None:
        url = f"https://admin:{self.password}@127.0.0.1:{self.port}/{repo}.git"
        run("git", "-c", "http.sslVerify=false", "push", "-q", url, *refs, cwd=f"{DIR}/{repo}.git")

    def eccfg(self, repo: str, *arguments: str) -> None:
        """In the working copy of a repository."""
        options = ("--server", f"https://127.0.0.1:{self.port}", "--ca", f"{self.data}/ca.pem", "--username", "admin",
                   "--password-file", f"{self.data}/admin-password", "--wc", f"{DIR}/wc-{repo}")
        run(PROGRAM, "eccfg", *arguments, *options, cwd=DIR)


def packet(line: str) -> str:
    return f"{len(line) + 5:04x}{line}\n"


def upload_pack(server: Server, repo: str, command: str, lines: list[str]) -> bytes:
    body = packet(f"command={command}") + packet("object-format=sha1") + "0001" + "".join(map(packet, lines)) + "0000"
    return server.request("POST", f"/{repo}.git/git-upload-pack", body.encode(), Git_Protocol="version=2",
                          Content_Type="application/x-git-upload-pack-request")


def fetch(server: Server, repo: str, want: str, have: str | None = None) -> None:
    haves = [f"have {have}"] if have else []
    upload_pack(server, repo, "fetch", ["thin-pack", "no-progress", "ofs-delta", f"want {want}", *haves, "done"])


def measure(server: Server, what: str, scale: int, count: int, work: Callable[[int], object], units: int = 0) -> None:
    """Calls `work` so many times. `units` is the size of each call, if its time should grow with that."""
    server.memory_mb()
    before, start = server.cpu_ms(), time.perf_counter()
    for number in range(count):
        work(number)
    wall_ms = (time.perf_counter() - start) * 1000 / count
    cpu_ms = (server.cpu_ms() - before) / count
    unit = f"   {wall_ms * 1000 / units:>8.0f} µs for one of {units}" if units else ""
    row = f"CPU {cpu_ms:>9.2f} ms   wall {wall_ms:>9.1f} ms   peak {server.memory_mb():>5.0f} MiB"
    print(f"{what:<34} x{scale:<4} {row}{unit}", flush=True)


def measure_histories(server: Server) -> None:
    """Repositories with long histories, many files and many references."""
    repos = {f"x{scale}": scale for scale in SCALES}

    def push_main(name: str, _: int) -> None:
        server.push(name, "main")

    for name, scale in repos.items():
        make_repository(f"{DIR}/{name}.git", scale)
        measure(server, "push of the whole history", scale, 1, functools.partial(push_main, name), COMMITS * scale)
        server.push(name, *(f"main:refs/heads/b{number}" for number in range(10 * scale)))
    tips = {name: run("git", "rev-parse", "main", "main~1", cwd=f"{DIR}/{name}.git").split() for name in repos}
    # The packs of the pushes are merged, and the history is indexed.
    time.sleep(15)

    def read_api(path: str) -> Callable[[str, int], object]:
        return lambda name, _: server.request("GET", f"/api/v1/repos/{name}/{path}")

    def update(name: str, number: int) -> None:
        server.commit(name, {path_of(1): f"update = {number}\n"})
        server.eccfg(name, "pull")

    def commit_half(name: str, _: int) -> None:
        for number in range(FILES // 2 * repos[name]):
            with open(f"{DIR}/wc-{name}/{path_of(number)}", "a") as file:
                file.write("edited = true\n")
        server.eccfg(name, "commit", "-m", "bench")

    def push_commit(name: str, at: int) -> None:
        commit, file = new_commit("pushed", 1_800_000_000 + at), new_file(path_of(3), f"pushed = {at}\n")
        stream = f"{commit}from refs/heads/main^0\n{file}"
        run("git", "fast-import", "--quiet", "--force", cwd=f"{DIR}/{name}.git", stdin=stream.encode())
        server.push(name, f"pushed:refs/heads/pushed{at}")

    rows: list[tuple[str, int, int, Callable[[str, int], object]]] = [
        ("ls-refs", 50, 10, lambda name, _: upload_pack(server, name, "ls-refs", ["peel", "symrefs"])),
        ("clone", 5, COMMITS, lambda name, _: fetch(server, name, tips[name][0])),
        ("fetch of one commit", 50, 0, lambda name, _: fetch(server, name, *tips[name])),
        ("log of one file", 20, 0, read_api(f"log?path={path_of(7)}")),
        ("log of a path without commits", 20, 0, read_api("log?path=none")),
        ("blame of one file", 20, 0, read_api(f"blame/{path_of(7)}")),
        ("commit of one file", 30, 0, lambda name, at: server.commit(name, {path_of(at % 7): f"{at}\n"})),
        ("commit in a large directory", 10, FILES, lambda name, at: server.commit(
            name, {f"default/large/{at % 7}.conf": f"{at}\n"})),
        ("commit of a line of a list", 10, FILES, lambda name, at: server.commit(
            name, {"default/list.txt": address_list(FILES * repos[name], at)})),
        ("push of one commit", 10, 0, push_commit),
        ("checkout", 1, 2 * FILES,
         lambda name, _: server.eccfg(name, "bootstrap", "--clustername", name, "--node", "n1")),
        ("update by one file", 5, 0, update),
        ("commit of half of the files", 1, FILES // 2, commit_half),
    ]
    for what, count, units, work in rows:
        for name, scale in repos.items():
            measure(server, what, scale, count, functools.partial(work, name), units * scale)
    for clients in SCALES:
        old = json.loads(server.request("GET", "/api/v1/repos/x1/head"))["commit"]
        new, ready = server.commit("x1", {path_of(2): f"clients = {clients}\n"}), threading.Barrier(clients + 1)
        with concurrent.futures.ThreadPoolExecutor(clients) as pool:
            done = [pool.submit(fetch_at_once, server, ready, new, old) for _ in range(clients)]
            ready.wait()
            measure(server, "a new commit, clients at once", clients, 1,
                    functools.partial(begin_and_wait, ready, done), clients)


def fetch_at_once(server: Server, ready: threading.Barrier, new: str, old: str) -> None:
    """Connects, and fetches when all have done so and the measurement begins."""
    server.request("GET", "/healthz")
    ready.wait()
    ready.wait()
    fetch(server, "x1", new, old)


def begin_and_wait(ready: threading.Barrier, done: list[concurrent.futures.Future[None]], _: int) -> None:
    ready.wait()
    concurrent.futures.wait(done)


def measure_nodes(server: Server) -> None:
    """Nodes that have a layer of their own, and addresses that all of them share."""
    def document(scale: int, changed: int) -> dict[str, str]:
        vips = (f"[vip.\"10.0.{n >> 8}.{n & 255}\"]\nname = \"a{n}{'x' if n == changed else ''}\"\n"
                for n in range(100 * scale))
        head = "no_quorum = \"stop\"\n[topology.\"10.0.0.0/16\"]\ninterface = \"eth0\"\n"
        return {"default/duravip.toml": head + "".join(vips)}

    def commit_address(scale: int, at: int) -> None:
        server.commit(f"x{scale}", document(scale, at))

    nodes = {scale: [f"s{scale}-{number}" for number in range(scale)] for scale in SCALES}
    entries = (f"[node.{node}]\naddress = \"10.{200 + len(names) % 50}.0.{at}\"\nsubcluster = \"x{scale}\"\n"
               for scale, names in nodes.items() for at, node in enumerate(names))
    server.commit("global", {"cluster.toml": "".join(entries)})
    for scale, names in nodes.items():
        own = {f"{node}/duravip.toml": f"[topology.\"10.0.0.0/16\"]\ninterface = \"eth{at}\"\n"
               for at, node in enumerate(names)}
        server.commit(f"x{scale}", {**document(scale, -1), **own})
        measure(server, "commit of an address, nodes", scale, 5, functools.partial(commit_address, scale), scale)


def measure_large(server: Server) -> None:
    """What small commits wait for while a large file is pushed, and what large files leave in the log."""
    run("git", "init", "-q", "--bare", f"{DIR}/global.git", cwd=DIR)
    noise = random.Random(1)
    for scale in SCALES:
        size = 600_000 * scale
        head = new_commit(f"large{scale}", 1) + f"M 100644 inline f\ndata {size}\n"
        stream = head.encode() + noise.randbytes(size) + b"\n"
        run("git", "fast-import", "--quiet", cwd=f"{DIR}/global.git", stdin=stream)
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            pushed, slowest_ms = pool.submit(server.push, "global", f"large{scale}:refs/notes/large{scale}"), 0.0
            while not pushed.done():
                start = time.perf_counter()
                server.commit("x1", {"default/small.conf": f"{start}\n"})
                slowest_ms = max(slowest_ms, (time.perf_counter() - start) * 1000)
            pushed.result()
        print(f"{'slowest commit beside a push':<34} x{scale:<4} {slowest_ms:.1f} ms, {size / 1e6:.1f} MB", flush=True)
    made = 0
    for scale in SCALES:
        while made < 9 * scale:
            made += 1
            server.commit("x1", {"default/large.txt": address_list(70_000, made)})
        # A checkpoint is due after five seconds; the log is compacted then.
        time.sleep(10)
        log_mb = sum(entry.stat().st_size for entry in os.scandir(f"{server.data}/raft") if entry.is_file()) / 1e6
        measure(server, "restart after commits of 1 MB", scale, 1, server.restart)
        print(f"{'':<34} {'':<5} log of {log_mb:.0f} MB after {made} commits", flush=True)


def main() -> None:
    shutil.rmtree(DIR, ignore_errors=True)
    os.makedirs(DIR)
    with contextlib.ExitStack() as stack:
        server = Server(stack)
        for scale in SCALES:
            # Histories are pushed into empty repositories. The other parts need a first commit.
            creation = json.dumps({"name": f"x{scale}", "empty": "histories" in OPTIONS.parts}).encode()
            server.request("POST", "/api/v1/repos", creation, Content_Type="application/json")
        for part in OPTIONS.parts:
            {"histories": measure_histories, "nodes": measure_nodes, "large": measure_large}[part](server)


main()
