"""Which files of which earlier releases a replica gets."""

import base64
import io
import random
import tarfile
from contextlib import contextmanager
from pathlib import Path

import pytest
from msgspec.structs import replace

from loggos.base.errors import InputError
from loggos.fleet.agent.serving_revisions import ASSETS_MS, asset_keys, asset_options, serving_revisions
from loggos.fleet.code.assets import carry_assets
from loggos.fleet.fleet_file.reader import parse_fleet_file
from loggos.fleet.state.applications import Deploy, RevertApplication
from loggos.protocols.assets import is_hashed, may_be_hashed
from tests.fleet.code.projects import write_files
from tests.fleet.machine.test_releases import Shop, shop

ASSETS = """staticfiles/css/site.0a1b2c3d4e5f.css staticfiles/css/site.0a1b2c3d4e5f.css.gz staticfiles/data.123456789012.json
    staticfiles/CACHE/js/output.9f8e7d6c5b4a.js dist/assets/index-B_x3-kQa.js dist/assets/index-B_x3-kQa.js.map
    dist/assets/index-settings.js build/static/js/453.8ab44547.chunk.js build/0123456789abcdef0123.woff2 out/main-ABCD2345.js
    server/public/app-4f1c9a7be2d3.js.br .next/static/V7x-build-id/_buildManifest.js .next/static/chunks/0_~ab.js
    build/client/_app/immutable/nodes/0.js dist/_astro/about.Bx3k_9aQ.css pkg/app-9f8e7d6c5b4a3f2e_bg.wasm"""
OTHERS = """index.html static/app.js staticfiles/staticfiles.json dist/.vite/manifest.json public/manifest.0a1b2c3d4e5f.json
    public/.sprockets-manifest-0a1b2c3d4e5f.json project-0a1b2c3d4e5f.json app/0a1b2c3d4e5f_add_user.py routes/old-endpoint.js
    routes/admin-AddUsers.js routes/api-v2-users.js routes/settings.js routes/add-to-cart.js photos/trip-20240101.jpg
    migrations/0a1b2c3d4e5f-users.js .next/server/chunks/0a1b2c3d4e5f.js .npm/x/0a1b2c3d4e5f.js ../site.0a1b2c3d4e5f.css
    /site.0a1b2c3d4e5f.css node_modules/x/index-B_x3-kQa.js"""
FILE = '[application]\nname = "shop"\n[service.web]\ncommand = "serve"\nroute = "shop"\n'


def carry(work, archives, **options):
    """Return the files of `work` afterwards, and the log. `archives` has the names of each revision, whose number they hold."""

    @contextmanager
    def open_revision(number):
        log.append(f"opened {number}")
        if archives[number] is None:
            raise InputError("it is not stored")
        yield (member(name, number) for name in archives[number].split())

    def member(name, number):
        header = tarfile.TarInfo(name)
        header.size = 1
        return header, io.BytesIO(b"%d" % number)

    log = []
    work.mkdir(exist_ok=True)
    carry_assets(open_revision, work, log.append, **{"revisions": list(archives), **options})
    return {str(path.relative_to(work)): path.read_text() for path in work.rglob("*") if path.is_file()}, "\n".join(log)


def test_only_hashed_assets_are_added(tmp_path):
    files, log = carry(tmp_path / "work", {1: f"{' '.join(reversed(ASSETS.split()))} {OTHERS}"})
    assert sorted(files) == sorted(ASSETS.split()) and f"releases: {len(files)} files" in log
    assert [path.name for path in tmp_path.iterdir()] == ["work"]


def test_nearly_every_hash_of_vite_is_recognised_by_itself():
    dice = random.Random(1)
    names = [f"index-{base64.urlsafe_b64encode(dice.randbytes(6)).decode()}.js" for _ in range(2_000)]
    assert all(map(may_be_hashed, names)) and sum(map(is_hashed, names)) > 0.95 * len(names)


def test_nothing_is_replaced_or_written_outside_the_folder(tmp_path):
    work = write_files(tmp_path / "work", {"a.0a1b2c3d.js": "own", "file": "own"})
    (tmp_path / "outside").mkdir()
    (work / "link").symlink_to(tmp_path / "outside")
    files, _ = carry(work, {2: "a.0a1b2c3d.js link/a.0a1b2c3d.js file/a.0a1b2c3d.js b.0a1b2c3d.js", 1: "b.0a1b2c3d.js"})
    assert files == {"a.0a1b2c3d.js": "own", "file": "own", "b.0a1b2c3d.js": "2"}
    assert not list((tmp_path / "outside").iterdir())


def test_a_revision_that_fails_is_skipped_and_a_limit_keeps_the_latest(tmp_path):
    write_files(tmp_path, {"own.0a1b2c3d.js": "own"})
    files, log = carry(tmp_path, {4: "", 3: None, 2: "b.0a1b2c3d.js", 1: "a.0a1b2c3d.js"}, bytes_max=1)
    assert files == {"own.0a1b2c3d.js": "own", "b.0a1b2c3d.js": "2"}
    assert "revision 3 may lack their assets, which cannot be added: it is not stored" in log
    assert "revision 1 and before are left out" in log


def test_a_service_without_assets_reads_one_archive(tmp_path):
    assert carry(tmp_path, {2: "app.py", 1: "app.py"}) == ({}, "opened 2")


def release(world, version, key="", ticks=70, **fields):
    (read,) = parse_fleet_file(FILE + key, Path("fleet.toml")).specs
    fields |= {"routes": read.routes, "asset_folders": read.asset_folders, "drops_assets": read.drops_assets}
    specs = (replace(spec, **fields) if spec.name == "shop.web" else spec for spec in shop(version))
    world.settle(Deploy(tuple(specs)), ticks)


def options(world, after_ms=0):
    now_ms = max(each.ended_wall_ms for each in world.machine.releases)
    return asset_options(world.machine, world.open("shop.web")[-1], now_ms + after_ms)


def test_a_replica_gets_the_releases_of_the_last_day_also_after_a_revert():
    world = Shop()
    release(world, 1)
    assert options(world) == {}
    release(world, 2)
    release(world, 3)
    assert options(world)["revisions"] == [2, 1]
    assert options(world, ASSETS_MS)["revisions"] == [2]
    assert options(world, ASSETS_MS + 1) == {}
    world.revert()
    assert options(world)["revisions"] == [3, 1]
    assert asset_options(world.machine, world.open("shop.worker")[0], 0) == {}


def test_proxies_keep_the_revisions_of_the_last_day_until_they_are_withdrawn():
    def keys(after_ms=0):
        now_ms = max(each.ended_wall_ms for each in world.machine.releases)
        return asset_keys(world.machine, world.workload("shop.web"), now_ms + after_ms)

    world = Shop()
    release(world, 1)
    release(world, 2)
    assert list(keys(ASSETS_MS)) == [2, 1] and list(keys(ASSETS_MS + 1)) == [2]
    assert keys()[2] == f"2@{world.machine.revisions['shop.web', 2].wall_ms}"
    release(world, 3, "assets = false")
    assert keys() == {}
    release(world, 4)
    assert list(keys()) == [4, 3]


def test_the_key_names_the_folders_or_withdraws_all_earlier_assets(tmp_path):
    world = Shop()
    release(world, 1)
    release(world, 2, "assets = false")
    assert options(world) == {}
    release(world, 3, 'assets = ["./public/"]')
    names = "public/app.js public/sub/a.txt public/.env public/manifest.json publicity/b.js dist/site.0a1b2c3d4e5f.css"
    files, _ = carry(tmp_path, {2: names, 1: "public/secret.js"}, **options(world))
    assert files == {"public/app.js": "2", "public/sub/a.txt": "2"}


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (f'{FILE}assets = ["../x"]', "not a folder within the code"),
        (f'{FILE}assets = "."', "not a folder within the code"),
        (f"{FILE}assets = {[str(number) for number in range(17)]}", "more than 16"),
        (FILE.replace('route = "shop"', "assets = false"), "add route"),
        (FILE.partition('"shop"\n')[2] + "assets = false", "only an application"),
    ],
)
def test_a_key_without_an_effect_is_refused(text, reason):
    with pytest.raises(InputError, match=reason):
        parse_fleet_file(text, Path("fleet.toml"))


def test_proxies_learn_the_order_of_revisions_only_while_several_serve():
    def orders():
        seen = []
        for _ in range(70):
            world.run(1)
            seen.append(tuple(serving_revisions(world.machine, world.workload("shop.web")).values()))
        assert seen[-1] == ()
        return set(seen) - {()}

    world = Shop()
    release(world, 1)
    release(world, 2, ticks=0)
    assert orders() == {(1, 2)}
    world.do(RevertApplication("shop", 1))
    assert orders() == {(2, 1)}
    release(world, 1, ticks=0, count=3)
    assert not orders()
