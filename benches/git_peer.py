#!/usr/bin/env python3
"""Compares the git server of ecconfigd with `git http-backend` behind nginx and fcgiwrap, on the same repository.

    apt-get install nginx fcgiwrap openssl
    cargo build --release -p eccluster
    benches/git_peer.py target/release/eccluster /tmp/git-peer [COMMITS [FILES [PUSHES [SERVERS]]]]

Both serve over TLS with connections kept alive, on this machine. The requests are replayed by this program, so that
a client's own work does not count, except in the row that says so. The rows about a file's history compare the HTTP
API with git's own program on the peer's repository. The CPU time is that of all processes of a server, user and
system. A control group counts it, which needs root. `git gc` has packed the peer's repository before the first rows.
With several SERVERS, the first one gets the requests, and the CPU time of all counts.
"""
import base64
import concurrent.futures
import contextlib
import functools
import http.client
import json
import os
import resource
import shutil
import signal
import ssl
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from typing import TextIO

PROGRAM, DIR = os.path.abspath(sys.argv[1]), os.path.abspath(sys.argv[2])
OPTIONS = ("thin-pack", "no-progress", "ofs-delta")
COMMITS = int(sys.argv[3]) if len(sys.argv) > 3 else 5000
FILES = int(sys.argv[4]) if len(sys.argv) > 4 else 2000
PUSHES = int(sys.argv[5]) if len(sys.argv) > 5 else 500
SERVERS = int(sys.argv[6]) if len(sys.argv) > 6 else 1
GROUPS = next(path for path in ("/sys/fs/cgroup/cpuacct", "/sys/fs/cgroup") if os.path.exists(path))
ENV = {**os.environ, "GIT_CONFIG_NOSYSTEM": "1", "GIT_CONFIG_GLOBAL": "/dev/null", "GIT_TERMINAL_PROMPT": "0",
       # As root, `init` would write to /etc.
       "ECCLUSTER_CONFIG": f"{DIR}/config",
       # Otherwise the client reads hundreds of public certificates before each connection.
       "GIT_SSL_CAINFO": f"{DIR}/cert.pem", "GIT_SSL_CAPATH": f"{DIR}/no-certificates",
       "GIT_AUTHOR_NAME": "B", "GIT_AUTHOR_EMAIL": "b@e", "GIT_COMMITTER_NAME": "B", "GIT_COMMITTER_EMAIL": "b@e"}


def read(path: str) -> str:
    with open(path) as file:
        return file.read()


def run(*arguments: str, cwd: str = DIR, stdin: bytes | None = None) -> str:
    done = subprocess.run(arguments, cwd=cwd, env=ENV, input=stdin, stdout=subprocess.PIPE, check=True)
    return done.stdout.decode().strip()


def make_repository(path: str) -> None:
    """A history in which each commit changes one file."""
    run("git", "init", "-q", "--bare", "-b", "main", path)
    stream: list[str] = []

    def file(number: int, text: str) -> None:
        text = f"# {number}\n" + "".join(f"key{line} = {number * line}\n" for line in range(30)) + text
        stream.append(f"M 100644 inline default/d{number % 50}/f{number}.conf\ndata {len(text)}\n{text}\n")

    for commit in range(COMMITS):
        stream.append(f"commit refs/heads/main\ncommitter B <b@e> {1_700_000_000 + commit} +0000\ndata 6\nchange\n")
        if commit == 0:
            for number in range(FILES):
                file(number, "")
        else:
            file(commit % FILES, f"revision = {commit}\n")
    run("git", "fast-import", "--quiet", cwd=path, stdin="".join(stream).encode())
    run("git", "gc", "-q", cwd=path)


class Server:
    """A server's address, and the control group of its processes."""

    port: int
    url: str
    headers: dict[str, str]

    def __init__(self, stack: contextlib.ExitStack, name: str) -> None:
        self.name, self.path, self.headers, self.group = name, "/bench.git", {}, f"{GROUPS}/git-peer-{name}"
        self.stack = stack
        os.makedirs(self.group, exist_ok=True)
        stack.callback(self.remove_group)

    def start(self, *command: str, log: TextIO | None = None) -> None:
        """Starts a program of the server. It ends with the stack, and its children with it."""
        def join_group() -> None:
            with open(f"{self.group}/cgroup.procs", "w") as members:
                members.write(str(os.getpid()))

        # No other thread runs yet that could hold a lock which `join_group` needs.
        process = subprocess.Popen(command, env=ENV, start_new_session=True, stdout=log, stderr=log,
                                   preexec_fn=join_group)  # noqa: PLW1509

        def end() -> None:
            os.killpg(process.pid, signal.SIGTERM)
            process.wait()

        self.stack.callback(end)

    def remove_group(self) -> None:
        while read(f"{self.group}/cgroup.procs"):
            time.sleep(0.05)
        os.rmdir(self.group)

    def cpu_ms(self) -> float:
        if os.path.exists(f"{self.group}/cpuacct.usage"):
            return int(read(f"{self.group}/cpuacct.usage")) / 1e6
        return int(read(f"{self.group}/cpu.stat").split()[1]) / 1e3

    def connect(self) -> http.client.HTTPSConnection:
        return http.client.HTTPSConnection("127.0.0.1", self.port, context=ssl._create_unverified_context())

    def request(self, connection: http.client.HTTPSConnection, method: str, target: str,
                body: bytes | None = None) -> bytes:
        version = {"Git-Protocol": "version=2"} if target == "git-upload-pack" else {}
        content_type = {"Content-Type": f"application/x-{target}-request"} if body else {}
        connection.request(method, f"{self.path}/{target}", body, {**version, **content_type, **self.headers})
        response = connection.getresponse()
        content = response.read()
        if response.status != 200 or b"ERR " in content[:20]:
            sys.exit(f"{self.name}: {response.status} {content[:200]!r}")
        return content


def run_node(server: Server, node: str) -> int:
    """Starts ecconfigd on a data directory, and returns its port."""
    port_file = f"{DIR}/{node}.port"
    with open(f"{DIR}/{node}.log", "w") as log:
        server.start(PROGRAM, "ecconfigd", "run", "--data", f"{DIR}/{node}", "--port-file", port_file, log=log)
    while not os.path.exists(port_file) or not read(port_file).strip():
        time.sleep(0.05)
    return int(read(port_file).strip().rsplit(":", 1)[-1])


def add_voters(server: Server) -> None:
    url = f"https://127.0.0.1:{server.port}"
    eccfg = (PROGRAM, "eccfg", "--server", url, "--ca", "n1/ca.pem", "--username", "admin",
             "--password-file", "n1/admin-password")
    for number in range(2, SERVERS + 1):
        with open(f"{DIR}/token", "w") as token:
            token.write(run(*eccfg, "node", "token", "--as-server"))
        run(PROGRAM, "ecconfigd", "join", "--data", f"n{number}", "--node", f"n{number}",
            "--listen", f"127.0.0.{number}:{server.port}", "--server", url, "--token-file", "token")
        run_node(server, f"n{number}")
    while run(*eccfg, "node", "list").count("voter") < SERVERS:
        time.sleep(0.2)


def start_own(stack: contextlib.ExitStack, port: int = 18444) -> Server:
    server, data = Server(stack, "ecconfigd"), f"{DIR}/n1"
    run(PROGRAM, "ecconfigd", "init", "--data", data, "--node", "n1", "--listen", f"127.0.0.1:{port}")
    server.port = run_node(server, "n1")
    add_voters(server)
    password = read(f"{data}/admin-password").strip()
    server.headers = {"Authorization": "Basic " + base64.b64encode(f"admin:{password}".encode()).decode()}
    connection = server.connect()
    creation = json.dumps({"name": "bench", "empty": True})
    connection.request("POST", "/api/v1/repos", creation, {"Content-Type": "application/json", **server.headers})
    response = connection.getresponse()
    if response.status >= 300:
        sys.exit(f"the repository could not be created: {response.read()!r}")
    server.url = f"https://admin:{password}@127.0.0.1:{server.port}/bench.git"
    run("git", "-c", "http.sslVerify=false", "push", "-q", server.url, "main", cwd=f"{DIR}/bench.git")
    return server


def start_peer(stack: contextlib.ExitStack, port: int = 18443) -> Server:
    run("git", "config", "http.receivepack", "true", cwd=f"{DIR}/bench.git")
    with open(f"{DIR}/nginx.conf", "w") as conf:
        conf.write(f"""
daemon off; user root; worker_processes 2; pid {DIR}/nginx.pid; error_log {DIR}/nginx.log;
events {{ worker_connections 512; }}
http {{
  access_log off; client_max_body_size 0; keepalive_requests 100000;
  client_body_temp_path {DIR}/t1; proxy_temp_path {DIR}/t2; fastcgi_temp_path {DIR}/t3; uwsgi_temp_path {DIR}/t4; scgi_temp_path {DIR}/t5;
  server {{
    listen 127.0.0.1:{port} ssl; ssl_certificate {DIR}/cert.pem; ssl_certificate_key {DIR}/key.pem;
    location / {{
      fastcgi_pass unix:{DIR}/cgi.sock;
      fastcgi_param SCRIPT_FILENAME /usr/lib/git-core/git-http-backend; fastcgi_param GIT_HTTP_EXPORT_ALL 1;
      fastcgi_param GIT_PROJECT_ROOT {DIR}; fastcgi_param PATH_INFO $uri; fastcgi_param GIT_PROTOCOL $http_git_protocol;
      fastcgi_param QUERY_STRING $query_string; fastcgi_param REQUEST_METHOD $request_method;
      fastcgi_param CONTENT_TYPE $content_type; fastcgi_param CONTENT_LENGTH $content_length;
      fastcgi_param HTTP_CONTENT_ENCODING $http_content_encoding; fastcgi_param REMOTE_USER admin;
    }}
  }}
}}""")
    server = Server(stack, "git")
    server.start("fcgiwrap", "-c", "8", "-s", f"unix:{DIR}/cgi.sock")
    server.start("nginx", "-c", f"{DIR}/nginx.conf", "-p", DIR, "-e", f"{DIR}/nginx.log")
    while not (os.path.exists(f"{DIR}/cgi.sock") and os.path.exists(f"{DIR}/nginx.pid")):
        time.sleep(0.05)
    server.port, server.url = port, f"https://127.0.0.1:{port}/bench.git"
    return server


def packet(line: str) -> str:
    return f"{len(line) + 5:04x}{line}\n"


def request(command: str, *lines: str) -> bytes:
    arguments = "".join(packet(line) for line in lines)
    return (packet(f"command={command}") + packet("object-format=sha1") + "0001" + arguments + "0000").encode()


def report(what: str, own: tuple[float, float, int], peer: tuple[float, float, int]) -> None:
    """Prints CPU and wall time per request of both servers, in ms, and the sizes of their responses."""
    (cpu, wall, size), (peer_cpu, peer_wall, peer_size) = own, peer
    print(f"{what:<34} CPU {cpu:>7.2f} {peer_cpu:>7.2f} = 1/{peer_cpu / max(cpu, 0.01):<6.1f} wall {wall:>7.1f} {peer_wall:>7.1f}"
          f"   {size:>9} {peer_size:>9} bytes", flush=True)


def replay(server: Server, body: bytes, count: int) -> tuple[float, float, int]:
    """CPU time per request, median wall time, size of the response."""
    connection, times = server.connect(), []
    size = len(server.request(connection, "POST", "git-upload-pack", body))
    before = server.cpu_ms()
    for _ in range(count):
        start = time.perf_counter()
        server.request(connection, "POST", "git-upload-pack", body)
        times.append((time.perf_counter() - start) * 1000)
    return (server.cpu_ms() - before) / count, statistics.median(times), size


def children_ms() -> float:
    """CPU time of the programs that this one has run."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return (usage.ru_utime + usage.ru_stime) * 1000


def timed(cpu_ms: Callable[[], float], work: Callable[[], int], count: int) -> tuple[float, float, int]:
    """CPU time per call, median wall time, size of the result."""
    size, before, times = work(), cpu_ms(), []
    for _ in range(count):
        start = time.perf_counter()
        work()
        times.append((time.perf_counter() - start) * 1000)
    return (cpu_ms() - before) / count, statistics.median(times), size


def read_history(server: Server, command: str, target: str, *git: str) -> None:
    """Reads a file's history over the API, and the same with git's own program from the peer's repository."""
    connection = server.connect()

    def ask() -> int:
        connection.request("GET", f"/api/v1/repos/bench/{target}", headers=server.headers)
        response = connection.getresponse()
        content = response.read()
        if response.status != 200:
            sys.exit(f"{target}: {response.status} {content[:200]!r}")
        return len(content)

    report(f"{command} of one file", timed(server.cpu_ms, ask, 50),
           timed(children_ms, lambda: len(run("git", command, *git, cwd=f"{DIR}/bench.git")), 10))


def timed_fetch(server: Server, body: bytes, connection: http.client.HTTPSConnection) -> tuple[float, int]:
    """The time in milliseconds, and the size of the answer."""
    start = time.perf_counter()
    size = len(server.request(connection, "POST", "git-upload-pack", body))
    return (time.perf_counter() - start) * 1000, size


def herd(server: Server, clients: int, commits: int) -> tuple[float, float, int]:
    """All clients fetch each new commit at once, like the nodes of a cluster. Their connections stay open."""
    connections, cpu, times, size = [server.connect() for _ in range(clients)], 0.0, [], 0
    for connection in connections:
        server.request(connection, "GET", "info/refs?service=git-upload-pack")
    for _ in range(commits):
        old = tip(server)
        push(server, 1)
        body = request("fetch", *OPTIONS, f"want {tip(server)}", f"have {old}", "done")
        fetch = functools.partial(timed_fetch, server, body)
        with concurrent.futures.ThreadPoolExecutor(clients) as pool:
            before = server.cpu_ms()
            results = list(pool.map(fetch, connections))
            cpu += server.cpu_ms() - before
        times += [time_ms for time_ms, _ in results]
        size = results[0][1]
    return cpu / len(times), statistics.median(times), size


def clone(server: Server) -> str:
    path = f"{DIR}/clone-{server.name}"
    if not os.path.exists(path):
        run("git", "-c", "http.sslVerify=false", "clone", "-q", server.url, path)
        run("git", "config", "http.sslVerify", "false", cwd=path)
    return path


def commit(path: str, number: int) -> None:
    """Commits a change of one file."""
    with open(f"{path}/default/d{number % FILES % 50}/f{number % FILES}.conf", "a") as file:
        file.write(f"pushed = {time.time_ns()}\n")
    run("git", "commit", "-qam", "push", cwd=path)


def push(server: Server, count: int) -> tuple[float, float, int]:
    """Pushes one commit after the other as git does: the references are fetched, then the pack is sent."""
    path, bodies = clone(server), []
    for number in range(count):
        old = tip(server)
        commit(path, number)
        new = tip(server)
        packer = ("git", "pack-objects", "--revs", "--stdout", "--thin", "--delta-base-offset", "-q")
        pack = subprocess.run(packer, cwd=path, env=ENV, input=f"{new}\n^{old}\n".encode(), stdout=subprocess.PIPE,
                              check=True).stdout
        command = f"{old} {new} refs/heads/main\0 report-status side-band-64k quiet object-format=sha1"
        bodies.append(f"{len(command) + 4:04x}{command}0000".encode() + pack)
    connection, times = server.connect(), []
    server.request(connection, "GET", "info/refs?service=git-receive-pack")
    before = server.cpu_ms()
    for body in bodies:
        start = time.perf_counter()
        server.request(connection, "GET", "info/refs?service=git-receive-pack")
        report = server.request(connection, "POST", "git-receive-pack", body)
        times.append((time.perf_counter() - start) * 1000)
        if b"ok refs/heads/main" not in report:
            sys.exit(f"{server.name}: {report!r}")
    cpu = (server.cpu_ms() - before) / count
    run("git", "fetch", "-q", cwd=path)
    return cpu, statistics.median(times), len(bodies[0])


def push_with_git(server: Server, count: int) -> tuple[float, float, int]:
    """The same with `git push`, whose own time counts: it starts five processes and connects anew."""
    path = clone(server)
    cpu, times = 0.0, []
    for number in range(count):
        commit(path, number)
        before, start = server.cpu_ms(), time.perf_counter()
        run("git", "push", "-q", cwd=path)
        times.append((time.perf_counter() - start) * 1000)
        cpu += server.cpu_ms() - before
    return cpu / count, statistics.median(times), 0


def tip(server: Server) -> str:
    return run("git", "rev-parse", "HEAD", cwd=clone(server))


def main() -> None:
    shutil.rmtree(DIR, ignore_errors=True)
    os.makedirs(f"{DIR}/no-certificates")
    run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "9",
        "-subj", "/CN=localhost", "-keyout", "key.pem", "-out", "cert.pem")
    make_repository(f"{DIR}/bench.git")
    with contextlib.ExitStack() as stack:
        servers = [start_own(stack), start_peer(stack)]
        main, parent = (run("git", "rev-parse", name, cwd=f"{DIR}/bench.git") for name in ("main", "main~1"))
        refs = request("ls-refs", "peel", "symrefs", "ref-prefix refs/heads/", "ref-prefix refs/tags/")
        one = request("fetch", *OPTIONS, f"want {main}", f"have {parent}", "done")
        whole = request("fetch", *OPTIONS, f"want {main}", "done")
        print(f"{COMMITS} commits, {FILES} files; ecconfigd, then git; per request, in ms")
        report("ls-refs", *(replay(server, refs, 400) for server in servers))
        report("one commit", *(replay(server, one, 400) for server in servers))
        report("a new commit, 100 clients at once", *(herd(server, 100, 10) for server in servers))
        report("clone", *(replay(server, whole, 20) for server in servers))
        path = "default/d7/f7.conf"
        read_history(servers[0], "log", f"log?path={path}", "main", "--", path)
        read_history(servers[0], "blame", f"blame/{path}", "main", "--", path)
        report("push of one file", *(push(server, PUSHES - PUSHES // 10) for server in servers))
        report("the same with `git push`", *(push_with_git(server, PUSHES // 10) for server in servers))
        clones = [request("fetch", *OPTIONS, f"want {tip(server)}", "done") for server in servers]
        report(f"clone after {PUSHES} pushes", *(replay(server, body, 20) for server, body in zip(servers, clones)))


main()
