#!/usr/bin/env python3
"""Failover times of virtual addresses as a client sees them: duravip beside keepalived.

    apt-get install keepalived
    cargo build --release
    benches/vip/bench.py                              1, 250 and 2,000 addresses, 3 rounds      8 minutes
    benches/vip/bench.py --full                       20 rounds, and duravip with 10,240 too    up to 60 minutes
    benches/vip/bench.py --sizes 2000 --rounds 20     one size alone                            up to 15 minutes
    benches/vip/bench.py --sizes 2000 --rounds 20 --programs duravip --events crash,leader      4 minutes
    benches/vip/bench.py soak [--minutes 10]          expired leases of idle members            11 minutes

`--minutes` limits the time of each size and program (10 by default). The results until then are printed.

Both programs run one after the other in the same network. It has two nodes that can own addresses, a
witness, and a client, each in a network namespace on one bridge. The client sends ARP requests for sixteen of
the addresses every 2 ms. All addresses are on the first node and move to the second, so that both programs
have the same task. Both are configured to detect a death after 300 ms: `dead_after = "300ms"` with
`heartbeat = "40ms"`, and `advert_int 0.1`.

    crash      the link of the first node is set down and its daemon killed; another node leads
    leader     the same while the first node leads
    stop       SIGTERM
    drain      `duravip drain`: a planned move of all addresses
    freeze     SIGSTOP
    kill -9    the daemon dies, and the node stays up
    return     the first node returns or is undrained, and the addresses move back

For duravip the medians until the second node has decided about the addresses, and until it acquires them, are
printed too: the rest of "first back" is their installation. Half a heartbeat after its last sign of life, 300 ms
have passed 280 ms after a crash, and 20 ms later the addresses may be acquired.

An outage lasts from the old owner's last reply (for a crash: from the fault) to the new owner's first one;
the first and the last of the sixteen addresses are reported. "double" is the time in which two nodes replied
for an address. After kill -9 of keepalived, that is until the benchmark removes the addresses KILLED_S
seconds later.

A process with real-time priority on each core detects when the core stands still for longer than STALL_S,
because of the hypervisor or of work with a higher priority. Events during a stall are counted, and the
results are repeated without them. Needs root. Changes nothing outside its own namespaces.
"""
import argparse
import atexit
import ctypes
import datetime
import json
import os
import select
import shutil
import signal
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import threading
import time

PROBE_INTERVAL_S = 0.002
PROBED_ADDRESSES = 16
# How long the addresses of a killed keepalived stay, before the benchmark removes them like an operator.
KILLED_S = 3.0
STALL_S = 0.008
STALL_CHECK_INTERVAL_S = 0.004
TIMEOUT_S = 120
# The newest replies that are kept for each address between events.
KEPT_REPLIES = 2000
CLIENT_MAC = bytes([2, 0x77, 0, 0, 0, 1])
ID = f"bv{os.getpid()}"
HERE = os.path.dirname(os.path.abspath(__file__))
EVENTS = ["crash", "leader", "stop", "drain", "freeze", "kill -9", "return"]
# Constants of Linux that Python lacks.
CLONE_NEWNET = 0x40000000
SO_RCVBUFFORCE = 33
ETH_P_ARP = 0x0806
PR_SET_PDEATHSIG = 1


def run(*args, check=True):
    result = subprocess.run(args, capture_output=True, text=True, check=False)
    if check and result.returncode:
        sys.exit(f"{' '.join(args)}: {result.stderr.strip()}")
    return result.stdout


def vip(number):
    return f"10.77.{1 + number // 250}.{1 + number % 250}"


class Machine:
    """A node: a network namespace with a daemon."""

    def __init__(self, number):
        self.number, self.name = number, f"n{number}"
        self.ns, self.port = f"{ID}-{number}", f"p{number}"
        self.mac = bytes([2, 0x77, 0, 0, 0, 10 + number])
        self.process = None

    def spawn(self, *args, env=None):
        with open(os.path.join(DIR, f"{self.name}.log"), "a") as log:
            self.process = subprocess.Popen(["ip", "netns", "exec", self.ns, *args], stdout=log, stderr=log, env=env)

    def set_link(self, up):
        run("ip", "-n", f"{ID}-sw", "link", "set", self.port, "up" if up else "down")

    def signal(self, number, wait=True):
        """Signals all processes of the daemon, but not duravip's guard, which must outlive it."""
        for pid in self.daemon_pids():
            os.kill(pid, number)
        if wait:
            self.process.wait()

    def daemon_pids(self):
        pids = [self.process.pid]
        for pid in run("ip", "netns", "pids", self.ns).split():
            try:
                with open(f"/proc/{pid}/cmdline") as file:
                    command = file.read()
            except OSError:
                continue
            if "keepalived" in command and int(pid) not in pids:
                pids.append(int(pid))
        return pids


class Prober:
    """The client: sends ARP requests for some addresses, and records time and sender of each reply."""

    def __init__(self, ns, addresses):
        self.replies, self.stopping = [[] for _ in addresses], False
        # When the longest outage of the last measurement began.
        self.outage_start = 0.0
        self.index = {socket.inet_aton(address): number for number, address in enumerate(addresses)}
        header = b"\xff" * 6 + CLIENT_MAC + b"\x08\x06" + struct.pack("!HHBBH", 1, 0x800, 6, 4, 1)
        sender = CLIENT_MAC + socket.inet_aton("10.77.0.1") + bytes(6)
        self.requests = [header + sender + socket.inet_aton(address) for address in addresses]
        ready = threading.Event()
        self.thread = threading.Thread(target=self.probe, args=(ns, ready), daemon=True)
        self.thread.start()
        ready.wait()

    def probe(self, ns, ready):
        # A namespace belongs to a thread: only this one moves.
        with open(f"/var/run/netns/{ns}") as namespace:
            if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), CLONE_NEWNET):
                sys.exit("setns failed")
        link = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ARP))
        link.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 16 << 20)
        link.bind(("eth0", ETH_P_ARP))
        link.setblocking(False)
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(10))
        ready.set()
        due = time.monotonic()
        while not self.stopping:
            now = time.monotonic()
            if now >= due:
                due = max(due + PROBE_INTERVAL_S, now)
                for request in self.requests:
                    try:
                        link.send(request)
                    except BlockingIOError:
                        break
            select.select([link], [], [], max(0, due - time.monotonic()))
            try:
                while True:
                    self.record(link.recv(64))
            except BlockingIOError:
                pass

    def record(self, frame):
        """Records a frame if it is an ARP reply to this client."""
        operation, sender_mac, sender_ip, target_mac = frame[20:22], frame[22:28], frame[28:32], frame[32:38]
        if operation == b"\0\2" and target_mac == CLIENT_MAC:
            number = self.index.get(sender_ip)
            if number is not None:
                self.replies[number].append((time.monotonic(), sender_mac))

    def wait_for_owner(self, machine, event):
        """Waits until this node alone has replied for every address for a second."""
        start = time.monotonic()
        while time.monotonic() < start + TIMEOUT_S:
            since = time.monotonic() - 1
            recent = [[mac for at, mac in reversed(replies[-KEPT_REPLIES:]) if at > since] for replies in self.replies]
            if all(len(macs) > 20 and set(macs) == {machine.mac} for macs in recent) and time.monotonic() > start + 1:
                return
            time.sleep(0.1)
        sys.exit(f"{event}: {machine.name} is not the only one that replies; logs are in {DIR}")

    def discard_old_replies(self):
        for replies in self.replies:
            del replies[:-KEPT_REPLIES]

    def measure(self, start, old, new):
        """The shortest and longest outage since `start`, and the longest double ownership, in ms."""
        outages, doubles, outage_starts = [], [], []
        for replies in self.replies:
            old_replies = [at for at, mac in replies if mac == old.mac and at > start - 1]
            new_replies = [at for at, mac in replies if mac == new.mac and at > start]
            if not old_replies or not new_replies:
                sys.exit(f"the client saw no change; logs are in {DIR}")
            last_old, first_new = max(old_replies), min(new_replies)
            outage_start = max((at for at in old_replies if at <= first_new), default=start)
            outages.append(max(0.0, first_new - outage_start))
            outage_starts.append(outage_start)
            doubles.append(max(0.0, last_old - first_new))
        self.outage_start = outage_starts[outages.index(max(outages))]
        return min(outages) * 1e3, max(outages) * 1e3, max(doubles) * 1e3

    def stop(self):
        self.stopping = True
        self.thread.join()


class StallDetector:
    """Records when cores stand still. A process per core, since Python's threads wait for each other."""

    def __init__(self):
        self.children = []
        for core in os.sched_getaffinity(0):
            child = os.fork()
            if child == 0:
                # The child must not run the parent's exit handlers.
                try:
                    self.watch(core)
                finally:
                    os._exit(1)
            self.children.append(child)

    def watch(self, core):
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
        os.sched_setaffinity(0, {core})
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(20))
        with open(os.path.join(DIR, f"stalls.{core}"), "w", buffering=1) as file:
            last = time.monotonic()
            while True:
                time.sleep(STALL_CHECK_INTERVAL_S)
                now = time.monotonic()
                if now - last > STALL_CHECK_INTERVAL_S + STALL_S:
                    file.write(f"{last} {now}\n")
                last = now

    def longest_ms(self, start, end):
        """The longest stall that overlaps this time."""
        longest = 0.0
        for name in os.listdir(DIR):
            if name.startswith("stalls."):
                with open(os.path.join(DIR, name)) as file:
                    for line in file:
                        since, until = map(float, line.split())
                        if until > start and since < end:
                            longest = max(longest, (until - since) * 1e3)
        return longest

    def stop(self):
        for child in self.children:
            os.kill(child, signal.SIGKILL)
            os.waitpid(child, 0)
        self.children = []


def steal_time_s():
    """The time that the hypervisor has taken from this machine since its boot."""
    with open("/proc/stat") as file:
        return int(file.readline().split()[8]) / os.sysconf("SC_CLK_TCK")


class Duravip:
    name = "duravip"
    events = ("crash", "leader", "stop", "drain", "freeze", "kill -9")
    killed_s = 0.5
    most_addresses = 10_240

    def __init__(self, machines, size, times='dead_after = "300ms"\nheartbeat = "40ms"', spread=False):
        """All addresses prefer the first node and the third is a witness, unless they are `spread`."""
        self.machines = machines
        # For each event, the milliseconds until the second node has decided and until it acquires.
        self.stages = {}
        conf = os.path.join(DIR, "conf")
        os.makedirs(f"{conf}/global")
        os.makedirs(f"{conf}/default")
        with open(f"{conf}/global/cluster.toml", "w") as file:
            for machine in machines:
                witness = str(machine.number == 3 and not spread).lower()
                file.write(f'[node.{machine.name}]\naddress = "10.77.0.{10 + machine.number}"\nwitness = {witness}\n')
        with open(f"{conf}/default/duravip.toml", "w") as file:
            # The rounds look like flapping, which doubles this time with every departure: so it begins small.
            file.write(f'{times}\nmature = "1ms"\n[topology."10.77.0.0/16"]\ninterface = "eth0"\n')
            preference = "" if spread else 'preference = "n1"\n'
            file.writelines(f'[vip."{vip(number)}"]\n{preference}' for number in range(size))
        with open(os.path.join(DIR, "key"), "w") as file:
            file.write("5a" * 32)
        for machine in machines:
            self.start(machine)

    def start(self, machine):
        path = os.path.join(DIR, machine.name)
        os.makedirs(f"{path}/run", exist_ok=True)
        options = ["--conf", f"{DIR}/conf", "--data", f"{path}/data", "--identity", "/nonexistent", "--cluster-key", f"{DIR}/key"]
        environment = {**os.environ, "ECCLUSTER_RUN": f"{path}/run"}
        machine.spawn(BIN, "duravip", "run", "--node", machine.name, *options, env=environment)

    def command(self, machine, *args):
        """Runs a `duravip` command on a node, and returns its output."""
        environment = {**os.environ, "ECCLUSTER_RUN": os.path.join(DIR, machine.name, "run")}
        return subprocess.run([BIN, "duravip", *args], capture_output=True, text=True, env=environment, check=False).stdout

    def leader(self, machine):
        """The leader as seen by a node."""
        parts = self.command(machine, "members").split("\n")[0].split("leader ")
        return parts[1].split(",")[0] if len(parts) > 1 else None

    def make_leader(self, target):
        """Restarts every other leader until this node is elected. Witnesses are elected last."""
        for _ in range(20):
            leader = self.leader(target)
            if leader == target.name:
                return
            for machine in self.machines:
                if machine.name == leader:
                    machine.signal(signal.SIGTERM)
                    self.start(machine)
            time.sleep(1)
        sys.exit(f"{target.name} does not become the leader; logs are in {DIR}")

    def metric(self, machine, name):
        lines = self.command(machine, "metrics").split("\n")
        return sum(float(line.split()[-1]) for line in lines if line.split("{")[0].split(" ")[0] == name)

    def max_lateness_s(self, machine):
        """The upper bound of the histogram bucket with the event loop's longest delay."""
        lines = self.command(machine, "metrics").split("\n")
        lines = [line for line in lines if line.startswith("duravip_loop_lateness_seconds_bucket")]
        buckets = [(line.split('le="')[1].split('"')[0], int(line.split()[-1])) for line in lines]
        return next((bound for bound, count in buckets if count == buckets[-1][1]), "?") if buckets else "?"

    def record_stages(self, event, machine, start):
        """Reads from a node's history when it took over, in milliseconds since `start`."""
        entries = json.loads(self.command(machine, "history", "-n", "4096", "--json"))["entries"]
        stages = []
        for what in ("gone", "acquire"):
            times = [datetime.datetime.fromisoformat(entry["time"]).timestamp() for entry in entries if entry["what"] == what]
            stages.append(min(((at - start) * 1e3 for at in times if at > start), default=None))
        if None not in stages:
            self.stages.setdefault(event, []).append(stages)

    def notes(self, rounds):
        # The history survives restarts, which the metrics do not.
        lines = self.command(self.machines[1], "history", "-n", "4096").split("\n")
        expired = sum(line.split()[1:2] == ["lapse"] for line in lines)
        notes = [f"{expired} leases of the second node expired in {rounds} rounds"]
        for event, stages in self.stages.items():
            decided, acquired = (statistics.median(column) for column in zip(*stages, strict=True))
            notes.append(f"{event}: decided after {decided:.0f}, acquired after {acquired:.0f}")
        return "; ".join(notes)

    def remove_leftovers(self, machine):
        """The guard has removed all addresses."""


class Keepalived:
    name = "keepalived"
    events = ("crash", "stop", "kill -9")
    killed_s = KILLED_S
    # With 10,240, a change of owner delays its advertisements for seconds, and both nodes can stay the owner.
    most_addresses = 2_000

    def __init__(self, machines, size):
        self.machines = machines[:2]
        for machine in self.machines:
            is_first = machine.number == 1
            # The advertisement names one address and excludes the others: 10,240 do not fit into a datagram.
            others = "\n".join(f"    {vip(number)}/32" for number in range(1, size))
            excluded = f"  virtual_ipaddress_excluded {{\n{others}\n  }}\n" if size > 1 else ""
            with open(os.path.join(DIR, f"{machine.name}.conf"), "w") as file:
                file.write(
                    "global_defs {\n  vrrp_version 3\n  vrrp_rt_priority 50\n  vrrp_rlimit_rttime 5000000\n  vrrp_no_swap\n}\n"
                    f"vrrp_instance bench {{\n  state {'MASTER' if is_first else 'BACKUP'}\n"
                    "  interface eth0\n  virtual_router_id 7\n"
                    f"  priority {200 if is_first else 100}\n  advert_int 0.1\n"
                    f"  virtual_ipaddress {{\n    {vip(0)}/32\n  }}\n{excluded}}}\n"
                )
            self.start(machine)

    def start(self, machine):
        path = os.path.join(DIR, f"{machine.name}")
        # Pid files of a killed keepalived would make the new one exit.
        for leftover in (f"{path}.pid", f"{path}.vrrp.pid"):
            if os.path.exists(leftover):
                os.remove(leftover)
        machine.spawn("keepalived", "-n", "-P", "-l", "-f", f"{path}.conf", "-p", f"{path}.pid", "-r", f"{path}.vrrp.pid")

    def record_stages(self, event, machine, start):
        """Its log has no times."""

    def notes(self, rounds):
        return None

    def remove_leftovers(self, machine):
        """Removes the addresses of a killed keepalived, which an operator would have to do."""
        own_address = f"10.77.0.{10 + machine.number}/16"
        run("ip", "-n", machine.ns, "addr", "flush", "dev", "eth0", "scope", "global", check=False)
        run("ip", "-n", machine.ns, "addr", "add", own_address, "dev", "eth0", check=False)


MACHINES = []


def create_network():
    """Creates the bridge, the client's namespace and the nodes."""
    switch = f"{ID}-sw"
    atexit.register(remove_network)
    run("ip", "netns", "add", switch)
    run("ip", "-n", switch, "link", "add", "br0", "type", "bridge", "forward_delay", "0", "mcast_snooping", "0")
    run("ip", "-n", switch, "link", "set", "br0", "up")
    machines = [Machine(number) for number in (1, 2, 3)]
    for ns, port, mac, address in [
        (f"{ID}-client", "client", CLIENT_MAC, 1), *((m.ns, m.port, m.mac, 10 + m.number) for m in machines)
    ]:
        run("ip", "netns", "add", ns)
        run("ip", "-n", ns, "link", "set", "lo", "up")
        run("ip", "-n", ns, "link", "add", "eth0", "address", mac.hex(":"), "type", "veth", "peer", "name", port, "netns", switch)
        run("ip", "-n", switch, "link", "set", port, "master", "br0", "up")
        run("ip", "-n", ns, "addr", "add", f"10.77.0.{address}/16", "dev", "eth0")
        run("ip", "-n", ns, "link", "set", "eth0", "up")
    return machines


def kill_daemons():
    for machine in MACHINES:
        if machine.process and machine.process.poll() is None:
            machine.signal(signal.SIGKILL)


def remove_network():
    kill_daemons()
    for ns in [f"{ID}-client", *(machine.ns for machine in MACHINES), f"{ID}-sw"]:
        run("ip", "netns", "del", ns, check=False)


def clean_up():
    """Removes everything before the next program runs."""
    kill_daemons()
    # duravip's guards exit by themselves.
    time.sleep(0.5)
    remove_network()
    shutil.rmtree(DIR)
    MACHINES.clear()


def run_event(program, prober, stalls, event, first, second):
    """Moves the addresses to the second node and back.

    Returns the measurements of both moves, each followed by the longest stall.
    """

    def measure(start, old, new):
        times = prober.measure(start, old, new)
        return *times, stalls.longest_ms(prober.outage_start, prober.outage_start + times[1] / 1e3)

    if event == "leader":
        program.make_leader(first)
        prober.wait_for_owner(first, "the leader")
    prober.discard_old_replies()
    start, start_of_day = time.monotonic(), time.time()
    if event in ("crash", "leader"):
        first.set_link(False)
    if event == "drain":
        program.command(second, "drain", first.name)
    else:
        number = {"stop": signal.SIGTERM, "freeze": signal.SIGSTOP}.get(event, signal.SIGKILL)
        first.signal(number, wait=event != "freeze")
    if event == "kill -9":
        time.sleep(program.killed_s)
        program.remove_leftovers(first)
    prober.wait_for_owner(second, event)
    failover = measure(start, first, second)
    program.record_stages(event, second, start_of_day)

    if event == "freeze":
        first.signal(signal.SIGCONT, wait=False)
    if event in ("crash", "leader"):
        # Before the link is up again, or two nodes would reply.
        program.remove_leftovers(first)
        first.set_link(True)
        time.sleep(0.5)
    prober.discard_old_replies()
    start = time.monotonic()
    if event == "drain":
        program.command(second, "undrain", first.name)
    elif event != "freeze":
        program.start(first)
    prober.wait_for_owner(first, "return")
    return failover, measure(start, second, first)


def run_program(program_class, size, rounds, events, minutes):
    """Runs one program with this many addresses.

    Returns the measurements by event, the number of rounds, and the program's notes.
    """
    global DIR
    # Removed at the end. After a failure the logs stay there.
    DIR = tempfile.mkdtemp(prefix="vipbench")
    MACHINES[:] = create_network()
    first, second = MACHINES[0], MACHINES[1]
    # Evenly distributed over all addresses.
    probed = sorted({round(number * (size - 1) / max(1, PROBED_ADDRESSES - 1)) for number in range(min(PROBED_ADDRESSES, size))})
    start = time.monotonic()
    program = program_class(MACHINES, size)
    prober = Prober(f"{ID}-client", [vip(number) for number in probed])
    prober.wait_for_owner(first, "the start")
    stalls = StallDetector()
    measurements = {event: [] for event in EVENTS}
    rounds_done = 0
    while rounds_done < rounds and time.monotonic() < start + minutes * 60:
        for event in [event for event in program.events if event in events]:
            failover, back = run_event(program, prober, stalls, event, first, second)
            measurements[event].append(failover)
            measurements["return"].append(back)
        rounds_done += 1
    notes = program.notes(rounds_done)
    prober.stop()
    stalls.stop()
    clean_up()
    return measurements, rounds_done, notes


def soak(minutes):
    """Counts expired leases of idle members: the leases are so short that scheduling delays can end them."""
    global DIR
    DIR = tempfile.mkdtemp(prefix="vipbench")
    MACHINES[:] = create_network()
    program = Duravip(MACHINES, 250, 'dead_after = "80ms"\nheartbeat = "10ms"', spread=True)
    names = ["duravip_lapses_total", "duravip_leader_changes_total", "duravip_acquired_total", "duravip_released_total"]

    def read_counters():
        return {(machine.name, name): program.metric(machine, name) for machine in MACHINES for name in names}

    # Begin when all addresses are installed and nothing has changed for five seconds.
    deadline, before = time.monotonic() + TIMEOUT_S, None
    while True:
        now = read_counters()
        held = sum(program.metric(machine, "duravip_held") for machine in MACHINES)
        if now == before and held == 250:
            break
        if time.monotonic() > deadline:
            sys.exit(f"the members do not settle; logs are in {DIR}")
        before = now
        time.sleep(5)
    start = time.monotonic()
    stalls, steal_before_s = StallDetector(), steal_time_s()
    while time.monotonic() < start + minutes * 60:
        time.sleep(min(15, max(0.1, start + minutes * 60 - time.monotonic())))
        now = read_counters()
        expired = sum(now[key] - before[key] for key in before if "lapses" in key[1])
        print(f"after {(time.monotonic() - start) / 60:.1f} minutes: {expired:.0f} leases expired", flush=True)
    after = read_counters()
    for name in names:
        changes = ", ".join(f"{machine.name} {after[machine.name, name] - before[machine.name, name]:.0f}" for machine in MACHINES)
        print(f"{name}: {changes}")
    for machine in MACHINES:
        print(f"{machine.name}: its event loop was up to {program.max_lateness_s(machine)} s late")
    longest_ms = stalls.longest_ms(start, time.monotonic())
    print(f"the hypervisor took {steal_time_s() - steal_before_s:.1f} s; the longest stall of a core was {longest_ms:.0f} ms")
    stalls.stop()
    clean_up()


def print_row(head, measurements, tail=""):
    """Prints the median and the worst of each column. Returns the medians."""
    columns = list(zip(*measurements, strict=True))[:3]
    medians = [statistics.median(column) for column in columns]
    cells = [f"{median:.0f} ({max(column):.0f})" for median, column in zip(medians, columns, strict=True)]
    print(f"{head} {cells[0]:>16} {cells[1]:>18} {cells[2]:>18}{tail}", flush=True)
    return medians


def report(size, results):
    """Prints the rows of one size. `results` has the measurements by program."""
    for event in EVENTS:
        medians = {}
        for name, measurements in results.items():
            rows = measurements[event]
            if not rows:
                continue
            medians[name] = print_row(f"{size:>9} {event:<8} {name:<11}", rows)
            without_stall = [row for row in rows if row[3] == 0]
            if without_stall and len(without_stall) < len(rows):
                longest_ms = max(row[3] for row in rows)
                tail = f"   without {len(rows) - len(without_stall)} of {len(rows)}: stalls of up to {longest_ms:.0f}"
                print_row(f"{size:>9} {event:<8} {'':<11}", without_stall, tail)
        if len(medians) < 2:
            continue
        ratios = [
            f"{duravip / keepalived:.2f}" if keepalived >= 1 else "-"
            for duravip, keepalived in zip(medians["duravip"], medians["keepalived"], strict=True)
        ]
        if event == "kill -9":
            # keepalived has no outage here but two owners, so only that column can be compared.
            ratios[:2] = "-", "-"
        print(f"{size:>9} {event:<8} {'ratio':<11} {ratios[0]:>16} {ratios[1]:>18} {ratios[2]:>18}", flush=True)


def main():
    global BIN
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("part", nargs="?", choices=["soak"], help="count expired leases of idle members, instead of the events")
    parser.add_argument("--full", action="store_true", help="10,240 addresses too, and twenty rounds")
    parser.add_argument("--rounds", type=int)
    parser.add_argument("--sizes")
    parser.add_argument("--programs", default="duravip,keepalived")
    parser.add_argument("--events", default=",".join(EVENTS))
    parser.add_argument("--minutes", type=float, default=10)
    parser.add_argument("--bin", default=os.path.join(HERE, "../../target/release/eccluster"))
    options = parser.parse_args()
    BIN = os.path.abspath(options.bin)
    if not os.access(BIN, os.X_OK):
        sys.exit(f"{BIN} cannot be run: cargo build --release, or --bin")
    # SIGTERM must run the exit handlers, which remove the network.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    rounds = options.rounds or (20 if options.full else 3)
    sizes = options.sizes or ("1,250,2000,10240" if options.full else "1,250,2000")
    if os.geteuid():
        sys.exit("network namespaces need root")
    with open("/proc/loadavg") as load:
        print(f"load {load.read().split()[0]} before", flush=True)
    if options.part == "soak":
        return soak(options.minutes)
    print(f"up to {rounds} rounds\nmilliseconds: median (worst)", flush=True)
    print(f"{'addresses':>9} {'event':<8} {'program':<11} {'first back':>16} {'last back':>18} {'double':>18}", flush=True)
    programs = [program for program in (Duravip, Keepalived) if program.name in options.programs.split(",")]
    for size in map(int, sizes.split(",")):
        results = {}
        for program in programs:
            if size > program.most_addresses:
                print(f"{size:>9} {program.name}: skipped above {program.most_addresses} addresses", flush=True)
                continue
            results[program.name], rounds_done, notes = run_program(program, size, rounds, options.events.split(","), options.minutes)
            if notes:
                print(f"{size:>9} {notes}", flush=True)
            if rounds_done < rounds:
                print(f"{size:>9} {program.name}: stopped after {rounds_done} rounds, at the time limit", flush=True)
        report(size, results)


main()
