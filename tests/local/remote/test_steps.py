"""The decisions of steps.sh, in a temporary folder. tests/guest/test_ssh_*.py run the steps on machines."""

import subprocess
from importlib.resources import files

STEPS = files("loggos.local.remote").joinpath("steps.sh").read_text()


def run(folder, script):
    layout = f"CURRENT={folder}/current VERSIONS={folder}/versions FORMER={folder}/versions/former"
    subprocess.run(["sh", "-eu"], input=f"{STEPS}\n{layout}\n{script}", text=True, cwd=folder, check=True)


def test_a_finished_switch_deletes_only_older_versions_that_nobody_has_changed(tmp_path):
    current, former, older, changed = (f"0.2{number}.0-0123456789ab" for number in range(4))
    script = f"""
        mkdir versions; cd versions
        mkdir {current} {former} {older} {changed} upload-1234 by-hand-77 notes
        touch {current}/complete {former}/complete {older}/complete by-hand-77/python notes/todo
        touch -d '1 hour ago' {changed}/complete; touch {changed}/script
        ln -s "$VERSIONS/{current}" "$CURRENT"; ln -s "$VERSIONS/{former}" "$FORMER"
        finish_switch
    """
    run(tmp_path, script)
    assert {path.name for path in (tmp_path / "versions").iterdir()} == {current, former, changed, "by-hand-77", "notes"}
