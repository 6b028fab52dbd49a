#!/usr/bin/env python3
"""Compares cidr with Debian's fail2ban: the time from a line to the block, and processor time per line.

    apt-get install fail2ban python3-pyinotify nftables
    unshare --net benches/cidr_fail2ban.py target/release/eccluster [LINES]

Both follow the same file at the same time, with their own patterns for sshd, a threshold of five, and nftables. A block
has arrived when `nft monitor` prints its address. Processor time is that of the daemons and their children, for us
logd and cidr together. The lines for it are those of failed logins from addresses that stay below the threshold, and of
successful ones. FAIL2BAN names a directory into which the packages were unpacked, if they are not installed.
"""
import json
import os
import random
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path

BINARY = sys.argv[1]
LINES = int(sys.argv[2]) if len(sys.argv) > 2 else 100_000
ROOT = Path(os.environ.get("FAIL2BAN", "/"))
OFFENDERS = 30
TABLES = {"cidr": "eccluster_cidr", "fail2ban": "f2b-table"}

Process = subprocess.Popen[str]


def wait_for(what: str, is_done: Callable[[], bool], seconds: float = 600) -> None:
    deadline = time.monotonic() + seconds
    while not is_done():
        if time.monotonic() > deadline:
            sys.exit(f"timeout: {what}")
        time.sleep(0.02)


def start_ours(work: Path, log: Path) -> dict[str, Process]:
    conf = work / "conf/default"
    conf.mkdir(parents=True)
    (conf / "logd.toml").write_text(f'[log.auth]\ninput = "file:{log}"\n')
    (conf / "cidr.toml").write_text('[series.ssh]\nuse = "sshd"\nlog = "auth"\n[blocked]\nfirewall = true\n')
    os.environ.update(ECCLUSTER_RUN=str(work / "run"), ECCLUSTER_CONFIG=str(work / "etc"))

    def start(program: str, *options: str) -> Process:
        place = ["--node", "n1", "--conf", str(conf.parent), "--identity", str(work / "none")]
        command = [BINARY, program, "run", *place, "--data", str(work / program), "--listen", "127.0.0.1:0", *options]
        return subprocess.Popen(command, stderr=subprocess.DEVNULL, text=True)

    return {"logd": start("logd"), "cidr": start("cidr", "--logs", str(work / "logd/journal"))}


def start_fail2ban(work: Path, log: Path) -> Process:
    conf = work / "fail2ban"
    subprocess.run(["cp", "-r", ROOT / "etc/fail2ban", conf], check=True)
    (conf / "fail2ban.local").write_text(
        f"[Definition]\nlogtarget = {work}/fail2ban.log\nsocket = {work}/fail2ban.sock\n"
        f"pidfile = {work}/fail2ban.pid\ndbfile = {work}/fail2ban.sqlite3\n"
    )
    (conf / "jail.local").write_text(
        f"[sshd]\nenabled = true\nbackend = pyinotify\nlogpath = {log}\nbanaction = nftables\nusedns = no\n"
    )
    environment = {**os.environ, "PYTHONPATH": str(ROOT / "usr/lib/python3/dist-packages")}
    command = ["/usr/bin/python3", str(ROOT / "usr/bin/fail2ban-server"), "-c", str(conf), "-f", "start"]
    return subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL, text=True)


class Arrivals:
    """When each table first had an address."""

    def __init__(self) -> None:
        self.times: dict[tuple[str, str], float] = {}
        self.monitor = subprocess.Popen(["stdbuf", "-oL", "nft", "monitor"], stdout=subprocess.PIPE, text=True)
        threading.Thread(target=self.read, daemon=True).start()

    def read(self) -> None:
        for line in self.monitor.stdout or []:
            words = line.split()
            if words[:2] == ["add", "element"]:
                self.times.setdefault((words[3], words[6]), time.monotonic())

    def wait_for(self, address: str) -> None:
        wait_for(f"both block {address}", lambda: all((table, address) in self.times for table in TABLES.values()))


def append(log: Path, messages: list[str]) -> float:
    head = time.strftime("%Y-%m-%dT%H:%M:%S.000000+00:00 mx1 ", time.gmtime())
    with log.open("a") as file:
        file.write("".join(f"{head}{message}\n" for message in messages))
    return time.monotonic()


def failed(address: str, pid: int) -> str:
    return f"sshd[{pid}]: Failed password for root from {address} port {1024 + pid % 60000} ssh2"


def session(number: int) -> list[str]:
    """Five lines, one of which is a failure."""
    address, pid = f"198.{18 + (number >> 16 & 1)}.{number >> 8 & 255}.{number & 255}", 1000 + 2 * number
    return [
        f"sshd[{pid}]: pam_unix(sshd:auth): authentication failure; logname= uid=0 tty=ssh rhost={address}  user=root",
        failed(address, pid),
        f"sshd[{pid}]: Connection closed by authenticating user root {address} port 4242 [preauth]",
        f"sshd[{pid + 1}]: Accepted publickey for ann from 192.0.2.1 port 4242 ssh2: ED25519 SHA256:{'x' * 43}",
        f"sshd[{pid + 1}]: pam_unix(sshd:session): session opened for user ann(uid=1000) by (uid=0)",
    ]


def processor_s(process: Process) -> float:
    fields = Path(f"/proc/{process.pid}/stat").read_text().rsplit(")", 1)[1].split()
    return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")


def measure(log: Path, arrivals: Arrivals, daemons: dict[str, Process]) -> None:
    def offend(address: str) -> float:
        append(log, [failed(address, pid) for pid in range(100, 104)])
        # At a random point of the programs' timers.
        time.sleep(random.uniform(0.3, 0.8))
        written = append(log, [failed(address, 104)])
        arrivals.wait_for(address)
        return written

    offend("203.0.113.255")
    written = {address: offend(address) for address in (f"203.0.113.{2 * n}" for n in range(1, OFFENDERS + 1))}
    for name, table in TABLES.items():
        delays = [(arrivals.times[table, address] - at) * 1e3 for address, at in written.items()]
        print(f"{name:<9} line to block: median {statistics.median(delays):.1f} ms, worst {max(delays):.1f} ms")

    before = {name: processor_s(daemon) for name, daemon in daemons.items()}
    for first in range(0, LINES // 5, 200):
        append(log, [line for number in range(first, first + 200) for line in session(number)])
        time.sleep(0.2)
    offend("203.0.113.253")
    for name, daemon in daemons.items():
        print(f"{name:<9} processor time per line: {(processor_s(daemon) - before[name]) / LINES * 1e6:.1f} µs")


def main() -> None:
    if len(json.loads(subprocess.check_output(["ip", "-json", "link"]))) > 1:
        sys.exit("run this in a network of its own, with unshare --net")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        log = work / "auth.log"
        log.touch()
        arrivals = Arrivals()
        daemons = {**start_ours(work, log), "fail2ban": start_fail2ban(work, log)}
        try:
            said = work / "fail2ban.log"
            wait_for("fail2ban starts", lambda: said.exists() and "started" in said.read_text(), 60)
            time.sleep(4)
            measure(log, arrivals, daemons)
        finally:
            for process in [*daemons.values(), arrivals.monitor]:
                process.terminate()
                process.wait()


main()
