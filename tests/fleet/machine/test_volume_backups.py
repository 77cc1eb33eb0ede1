"""Whether a volume is backed up is a choice about its data: it restarts no replica, and no revert undoes it."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from loggos.backups.records.volumes import omitted_volumes, uncopied_workloads, volume_copies, volume_problems
from loggos.fleet.fleet_file.reader import read_fleet_file
from loggos.fleet.machine.volume_copies import backup_settings
from loggos.fleet.rules.volume_backups import with_default_backups
from loggos.fleet.specs.levels import VOLUME_BACKUP_LEVEL
from loggos.fleet.specs.workloads import Postgres, VolumeSpec
from loggos.fleet.state.applications import Deploy, RevertApplication
from loggos.fleet.state.commands import FLEET, Revert
from tests.fleet.machine.test_volumes import VolumeWorld
from tests.fleet.machine.world import service

UNDECIDED = VolumeSpec("data")  # as 0.24.0 stored it
BACKED_UP = VolumeSpec("data", is_backed_up=True)
OPTED_OUT = VolumeSpec("data", is_opted_out=True)


class Site(VolumeWorld):
    def __init__(self, application, level=VOLUME_BACKUP_LEVEL):
        super().__init__(1)
        self.level = level
        self.application = application
        self.name = "shop.web" if application else "web"
        self.registry = SimpleNamespace(machines={FLEET: self.machine})

    def deploy(self, *volumes, command="serve"):
        self.do(Deploy((service(self.name, command, application=self.application, volumes=volumes),)))
        self.run(30)

    def revert(self):
        self.do(RevertApplication("shop", 1) if self.application else Revert("web", 1))
        self.run(30)
        assert self.machine.spec_of(self.workload(self.name)).command == service().command

    def is_copied(self):
        (volume,) = self.machine.volumes
        return backup_settings(self.machine, volume) is not None

    def problems(self):
        return [(each.kind, each.subject) for each in volume_problems(self.registry)]


@pytest.fixture(params=["", "shop"])
def site(request):
    return Site(request.param)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('volumes = ["data"]', BACKED_UP),
        ("volumes.data = {}", BACKED_UP),
        ("volumes.data.backup = true", BACKED_UP),
        ("volumes.data.backup = false", OPTED_OUT),
        ('volumes.data.backup_paths = ["a"]', replace(BACKED_UP, backup_paths=("a",))),
    ],
)
def test_a_fleet_file_backs_up_a_volume_unless_it_opts_out(tmp_path, text, expected):
    (tmp_path / "fleet.toml").write_text(f'[service.web]\ncommand = "serve"\ncode = false\n{text}')
    assert read_fleet_file(tmp_path / "fleet.toml").specs[0].volumes == (expected,)


def test_the_api_backs_up_an_undecided_volume_but_not_that_of_postgresql():
    for given, expected in ((UNDECIDED, BACKED_UP), (OPTED_OUT, OPTED_OUT)):
        assert with_default_backups(service(volumes=(given,))).volumes == (expected,)
    database = service(volumes=(UNDECIDED,), postgres=Postgres())
    assert with_default_backups(database) == database
    world = Site("")
    world.apply(database, ticks=4)
    assert world.machine.volumes and not world.problems() and not list(volume_copies(world.registry))


@pytest.mark.parametrize("choice", [BACKED_UP, OPTED_OUT, replace(BACKED_UP, backup_command=("dump",))])
def test_an_undecided_volume_is_a_problem_until_an_apply_that_restarts_nothing(site, choice):
    site.deploy(UNDECIDED)
    assert site.problems() == [("volume_not_backed_up", site.name)] and not site.is_copied()
    replicas = site.serving(site.name)
    site.deploy(choice)
    assert not site.problems() and site.is_copied() == choice.is_backed_up
    assert site.serving(site.name) == replicas and site.machine.spec_of(replicas[0]).volumes == (choice,)


@pytest.mark.parametrize(("first", "second"), [(UNDECIDED, BACKED_UP), (OPTED_OUT, BACKED_UP), (BACKED_UP, OPTED_OUT)])
def test_a_revert_keeps_the_present_choice(site, first, second):
    site.deploy(first)
    site.deploy(second, command="serve 2")
    site.revert()
    assert site.is_copied() == second.is_backed_up and not site.problems()


def test_a_revert_keeps_a_backup_that_was_turned_on_before_the_upgrade(site):
    site.level = VOLUME_BACKUP_LEVEL - 1
    site.deploy(UNDECIDED)
    site.deploy(BACKED_UP)
    assert site.workload(site.name).revision == 2  # The journal of an earlier level replays as it did.
    site.level = VOLUME_BACKUP_LEVEL
    site.revert()
    assert site.is_copied()


def test_a_volume_that_its_service_has_dropped_is_still_copied(site):
    site.deploy(BACKED_UP)
    site.deploy()
    assert site.is_copied()


def test_a_volume_is_named_until_it_has_a_copy(site):
    label = f"{site.name}/0/data"
    site.deploy(BACKED_UP)
    assert omitted_volumes(site.registry) == {label: "no copy has been made yet"}
    assert uncopied_workloads(site.registry) == (site.name,)
    site.deploy(OPTED_OUT)
    assert omitted_volumes(site.registry) == {label: "backup = false"}
    assert uncopied_workloads(site.registry) == ()
