"""What scripts rely on in the last release: flags, exit codes, JSON keys and metric names.

`python -m tests.release.interfaces` runs the code of that release, and writes what it observes into `interfaces.txt`. Run it
after a release, and after a change to SCRIPTS.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.chaos.releases import released
from tests.cli.kit import environment
from tests.reserved_ports import reserved_base
from tests.skip_ledger import LAST_RELEASE

Interface = dict[str, list[str]]

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
RECORD = HERE / "interfaces.txt"
SCRIPTS = {
    "core": """
up --json
status --cluster {nowhere}
status --no-such-flag
node --config missing.toml
znode create /a 1 --json
znode create /a 1
znode set /a 2 --json
znode get /a --json
znode get /missing
znode ls / --json
znode quota set /a --hard-bytes 100 --json
znode quota ls --json
znode rm /a --json
lock run /lock -- sh -c 'exit 7'
lock show /lock --json
lock delay /lock 1 --json
topic create t --partitions 1
topic create t
topic show t --json
topic show missing
topic ls --json
topic ls --cluster {nowhere}
topic rm t
group reset g --topic t --to earliest --json
group ls --json
group show g --json
group rm g --yes --json
fs put load.csv /f
fs ls / --json
fs ls /missing
fs test -d /f
fs du / --json
fs df --json
fs quota --space much /
hadoop fs -unknown
job show missing
members ls --json
members remove 9
run --memory 256 -- true
fleet show missing
run -- sh -c 'exit 7'
status --json
""",
    "secured": """
up --json --secure
user add alice --role staff --json
user add alice
user ls --json
grant alice streams t
grants --json
topic create denied --profile alice.profile
user rotate alice --json --output rotated.profile
secure status --json
secret set s --file load.csv --json
secret ls --json
secret rm s --yes --json
members token --json
topic create u --partitions 1
topic send u --key k --value 1
sql 'SELECT * FROM topics.u' --json
sql 'SELECT * FROM topics.missing'
table sink u --once --json
table ls --json
table show u --json
table rm u --yes --json
erase key u k
fs put load.csv /g
fs stat /g --json
fs count / --json
fs fsck / --json
fs nodes --json
job run sort --input load.csv --output sorted --id j --json
job ls --json
job show j --json
fleet apply fleet.toml --json
fleet ls --json
fleet show s --json
fleet why s --json
fleet apply fleet.toml --dry-run --json
plan what-if --json
grants --public --json
fleet stop s --json
backup create ./backups --json
backup ls ./backups --json
backup verify ./backups --json
backup prune ./backups --keep 1 --json
plan fit load.csv --json
""",
}
INPUTS = {
    "load.csv": "users,throughput\n1,100\n2,190\n4,340\n8,560\n16,780\n24,850\n32,860\n",
    "fleet.toml": '[service.s]\ncommand = "sleep 600"\n',
}


def observe(source: Path, script: str, folder: Path) -> Interface:
    """Run a script with the package in `source`, in an empty folder."""
    for name, text in INPUTS.items():
        (folder / name).write_text(text)
    command = [sys.executable, "-P", str(HERE / "observer.py"), script, str(reserved_base(2))]
    variables = environment(PYTHONPATH=str(source), HOME=str(folder), XDG_CONFIG_HOME=str(folder))
    variables["LOGGOS_BACKUP_PASSPHRASE"] = "a passphrase for the script"
    return json.loads(subprocess.check_output(command, cwd=folder, env=variables, stdin=subprocess.DEVNULL))


def documented_metrics(page: str) -> list[str]:
    """Return the metrics of docs/reference/metrics.md as NAME, and with each label as NAME{LABEL}."""
    found = []
    for name, labels in re.findall(r"^\| `(\w+)` \| \w+ \|([^|]*)\|", page, re.MULTILINE):
        found += [name, *(f"{name}{{{label}}}" for label in re.findall(r"\w+", labels))]
    return sorted(found)


def promised() -> Interface:
    """Return what the last release offered."""
    lines = (line.partition(" =") for line in RECORD.read_text("utf-8").splitlines())
    return {subject: words.split() for subject, _, words in lines}


def broken(before: Interface, after: Interface) -> list[str]:
    """Return a line for each subject or word that is missing in `after`."""
    gone = [f"{subject}: gone" for subject in before if subject not in after]
    lost = [f"{subject}: lost {word}" for subject in after for word in before.get(subject, ()) if word not in after[subject]]
    return gone + lost


def record(commit: str, folder: Path) -> None:
    source = released(folder, commit)
    found: Interface = {}
    for name, script in SCRIPTS.items():
        (folder / name).mkdir()
        found |= observe(source, script, folder / name)
    page = subprocess.run(["git", "show", f"{commit}:docs/reference/metrics.md"], cwd=ROOT, capture_output=True, encoding="utf-8")
    found["documented metrics"] = documented_metrics(page.stdout)
    lines = [" ".join([subject, "=", *words]) + "\n" for subject, words in sorted(found.items())]
    RECORD.write_text("".join(lines), "utf-8")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        record(LAST_RELEASE, Path(scratch))
