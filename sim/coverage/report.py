#!/usr/bin/env python3
"""Prints the share of the lines of core/ that an LCOV file shows as executed, and fails if it is below the floor."""

import argparse
import sys
import tomllib
from dataclasses import dataclass
from pathlib import Path

FLOOR_FILE = Path(__file__).with_name("floor")
EXEMPT_FILE = Path(__file__).with_name("exempt.toml")
LISTED_FILES = 30


@dataclass
class SourceFile:
    path: str
    lines: int = 0
    unreached: int = 0


def read_lcov(text: str) -> list[SourceFile]:
    files: list[SourceFile] = []
    for line in text.splitlines():
        key, _, value = line.partition(":")
        if key == "SF":
            files.append(SourceFile("core/" + value.rpartition("/core/")[2]))
        elif key == "DA":
            files[-1].lines += 1
            files[-1].unreached += int(value.split(",")[1]) == 0
    return files


def read_exempt_paths() -> tuple[str, ...]:
    """Fails if an entry names a test that no longer exists."""
    entries = tomllib.loads(EXEMPT_FILE.read_text())["exempt"]
    for test in (test for entry in entries for test in entry["tests"]):
        if not (EXEMPT_FILE.parents[2] / test).exists():
            sys.exit(f"{EXEMPT_FILE.name} names {test}, which does not exist")
    return tuple("core/" + path for entry in entries for path in entry["paths"])


def count_lines(files: list[SourceFile]) -> int:
    return sum(file.lines for file in files)


def executed_share(files: list[SourceFile]) -> float:
    return 100 * (1 - sum(file.unreached for file in files) / count_lines(files))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("lcov", type=Path)
    files = read_lcov(parser.parse_args().lcov.read_text())
    exempt_paths = read_exempt_paths()
    required = [file for file in files if not file.path.startswith(exempt_paths)]
    if count_lines(required) == 0:
        sys.exit("the file has no line of core/ that is not exempt")

    print("unreached  lines  file")
    for file in sorted(required, key=lambda file: -file.unreached)[:LISTED_FILES]:
        print(f"{file.unreached:9}  {file.lines:5}  {file.path}")
    print(f"the seeds execute {executed_share(files):.1f} % of all {count_lines(files)} lines of core/")
    share = executed_share(required)
    floor = float(FLOOR_FILE.read_text())
    print(f"and {share:.1f} % of the {count_lines(required)} lines that are not exempt; the floor is {floor} %")
    if share < floor:
        sys.exit("the share has fallen: let a seed reach the new code, or delete code that nothing uses")


if __name__ == "__main__":
    main()
