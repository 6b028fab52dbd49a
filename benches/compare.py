#!/usr/bin/env python3
"""Runs the main benchmarks on two programs in turns, and prints the ratio of each figure.

    benches/compare.py old/eccluster target/release/eccluster [BENCHMARK…]

Both programs should be release builds. The header of each benchmark says what else it needs.
A figure is the median of the rounds, with the lowest and the highest one in brackets.
"""
import argparse
import os
import re
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
MILLISECONDS = {"ns": 1e-6, "µs": 1e-3, "ms": 1.0, "s": 1e3}
# For each benchmark, the names of its figures and the patterns that stand before their numbers.
FIGURES = {
    "cluster": {
        "a commit, p50, ms": r"sequential commit, p50 +ecconfigd",
        "a commit, times etcd's": r"sequential commit, p50 .* ratio",
        "commits per second": r"commits per second, .* ecconfigd",
        "commits per second, times etcd's": r"commits per second, .* ratio",
        "the last of 100 watchers, ms": r"last of 100 watchers .* ecconfigd",
        "the last of 100 watchers, times etcd's": r"last of 100 watchers .* ratio",
    },
    "change": {"from a commit to the file, p50, ms": r"commit → file exchanged, 1 agent: p50"},
    "installed": {
        "an unrelated commit, processor ms": r"an unrelated commit:",
        "one changed file, processor ms": r"one changed file:",
    },
    "render": {
        "a small commit, p50, ms": r"small commits alone +p50",
        "a small commit without control, p50, ms": r"small commits without control +p50",
        "20 templates, p50, ms": r"20 templates for 300 nodes +p50",
    },
    "git_peer": {
        "log of a file, ms": r"log of one file .* wall",
        "blame of a file, ms": r"blame of one file .* wall",
        "a push, ms": r"push of one file .* wall",
    },
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("old", type=program_path)
    parser.add_argument("new", type=program_path)
    parser.add_argument("benchmarks", nargs="*", metavar="BENCHMARK", help=f"default: {' '.join(FIGURES)}")
    parser.add_argument("--rounds", type=int, default=3, help="how often each program is measured (default: 3)")
    args = parser.parse_intermixed_args()
    if args.rounds < 1:
        parser.error("--rounds must be at least 1")
    for benchmark in args.benchmarks:
        if benchmark not in FIGURES:
            parser.error(f"there is no benchmark {benchmark}; choose from {', '.join(FIGURES)}")

    print(f"{'':<52}{'old':>28}{'new':>28}{'new/old':>9}", flush=True)
    for benchmark in args.benchmarks or FIGURES:
        compare(benchmark, args.old, args.new, args.rounds)


def program_path(text: str) -> Path:
    path = Path(text).resolve()
    if not path.is_file() or not os.access(path, os.X_OK):
        raise argparse.ArgumentTypeError(f"{text} is not a program")
    return path


def compare(benchmark: str, old_program: Path, new_program: Path, rounds: int) -> None:
    old: dict[str, list[float]] = defaultdict(list)
    new: dict[str, list[float]] = defaultdict(list)
    turns = [(old_program, old), (new_program, new)]
    for _ in range(rounds):
        for program, figures in turns:
            output = run(benchmark, program)
            for name, pattern in FIGURES[benchmark].items():
                figures[name].append(read_figure(output, pattern))
        # A machine that gets faster or slower then favours neither program.
        turns.reverse()

    for name in FIGURES[benchmark]:
        base = statistics.median(old[name])
        ratio = f"{statistics.median(new[name]) / base:.2f}" if base else "-"
        print(f"{benchmark:<11}{name:<41}{summary(old[name]):>28}{summary(new[name]):>28}{ratio:>9}", flush=True)


def run(benchmark: str, program: Path) -> str:
    with tempfile.TemporaryDirectory() as directory:
        command = ["cargo", "bench", "--quiet", "--locked", "-p", "eccluster", "--bench", benchmark]
        if benchmark == "cluster":
            command += ["--", "latency", "throughput", "watchers"]
        elif benchmark == "git_peer":
            command = ["benches/git_peer.py", str(program), directory]
        environment = {**os.environ, "ECCLUSTER_BIN": str(program)}
        done = subprocess.run(command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode != 0:
        sys.exit(f"{done.stdout}error: the benchmark {benchmark} has failed with {program}")
    return done.stdout


def read_figure(output: str, pattern: str) -> float:
    found = re.search(rf"^{pattern} +([0-9.]+)(ns|µs|ms|s)?", output, re.MULTILINE)
    if found is None:
        sys.exit(f"{output}error: no line matches {pattern!r}")
    return float(found[1]) * MILLISECONDS.get(found[2], 1.0)


def summary(values: list[float]) -> str:
    return f"{statistics.median(values):.4g} [{min(values):.4g}, {max(values):.4g}]"


if __name__ == "__main__":
    main()
