"""A revert goes back in code, and keeps the current secrets and restrictions. A failed release says which are not in force."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from loggos.fleet.api.application_status import release_view
from loggos.fleet.api.status import status_of
from loggos.fleet.api.workload_rows import rows_of
from loggos.fleet.fleet_file.reader import parse_fleet_file
from loggos.fleet.specs.levels import ACCESS_LEVEL
from loggos.fleet.specs.workloads import Code, SecretRef
from loggos.fleet.state.applications import ChangeSecrets, Deploy
from loggos.fleet.state.commands import Apply, SetSecret
from loggos.fleet.state.revert_commands import RestoreRelease
from loggos.fleet.state.table_rows import Cause, Exit
from loggos.node.api import ApiError
from loggos.operations.problems.access import secret_problems
from loggos.security.grants import Principal
from tests.fleet.api.test_lent_rights import call
from tests.fleet.machine.world import WALL_MS, World, service

ADMIN = Principal("root", is_unrestricted=True)
SETTLE = 40  # ticks
ROUTE = 'route = "shop.test"\n'
OTHER = '[service.other]\ncommand = ["serve"]\n'


def specs_in(text, version):
    specs = parse_fleet_file(text, Path("fleet.toml")).specs
    small = (replace(spec, resources=replace(spec.resources, memory_mib=10)) for spec in specs)
    return tuple(replace(spec, code=Code(f"{version:064x}")) for spec in small)


class Site(World):
    level = ACCESS_LEVEL

    def __init__(self):
        super().__init__(1)
        self.version = 0
        self.set(KEY=b"leaked", GONE=b"1", SITE=b"sesame")

    def set(self, removed=(), **values):
        sealed = tuple((f"shop.{name}", value) for name, value in values.items())
        self.do(ChangeSecrets("shop", sealed, tuple(f"shop.{name}" for name in removed)))
        self.run(SETTLE)

    def deploy(self, keys, name="web", command="serve"):
        self.version += 1
        text = f'[application]\nname = "shop"\n[service.{name}]\ncommand = ["{command}"]\n{keys}'
        self.do(Deploy(specs_in(text, self.version)))
        self.run(SETTLE)

    def revert(self, **options):
        made = call(self, ADMIN, "app.revert", application="shop", **options)
        self.run(SETTLE)
        assert self.machine.applications["shop"].good == made.number
        return made

    def running(self, name="shop.web"):
        (spec,) = {self.machine.spec_of(task) for task in self.open(name)}
        return spec

    def code(self):
        return int(self.running().code.archive, 16)

    def values(self):
        return {each.variable: self.machine.secrets[each.name, each.version].sealed for each in self.running().secrets}

    def latest(self):
        return release_view(self.machine, self.machine.releases_of("shop")[-1])

    def outdated(self, name="shop.web"):
        rows = rows_of(self.machine, self.workload(name))
        findings = [each.what for each in status_of(rows, WALL_MS).findings if each.kind == "outdated_secret"]
        assert findings == [each.problem.cause for each in secret_problems(rows)]
        return " ".join(findings)


def changed_site():
    site = Site()
    site.deploy(ROUTE)
    site.deploy(ROUTE + 'password = "SITE"')
    site.set(KEY=b"new", LATER=b"1", SITE=b"gate", removed=["GONE"])
    return site


def test_a_revert_keeps_changed_added_and_removed_secrets_and_the_password():
    site = changed_site()
    made = site.revert()
    assert (made.restores, site.code(), site.running().password) == (1, 1, "SITE")
    assert site.values() == {"KEY": b"new", "LATER": b"1", "SITE": b"gate"} and not site.outdated()
    assert made.not_reverted == ("secret GONE", "secret KEY", "secret LATER", "secret SITE", "password of shop.web")


def test_old_secrets_return_when_asked_but_the_site_keeps_its_password():
    site = changed_site()
    site.revert(release=1, old_secrets=True)
    assert site.values() == {"KEY": b"leaked", "GONE": b"1", "SITE": b"gate"} and site.running().password == "SITE"
    assert site.machine.secrets_of("shop") == {"shop.KEY": 1, "shop.GONE": 1, "shop.SITE": 2}


def test_old_access_returns_when_asked_but_no_secret():
    site = changed_site()
    site.revert(release=1, access="old")
    assert (site.running().password, site.values()["KEY"]) == ("", b"new")


def test_each_revert_goes_one_version_of_the_code_back():
    site = Site()
    for value in b"a", b"b", b"c":
        site.deploy(ROUTE)
        site.set(KEY=value)
    for expected in 2, 1:
        site.revert()
        assert (site.code(), site.values()["KEY"]) == (expected, b"c")
    with pytest.raises(ApiError, match="add --old-secrets or --old-access"):
        site.revert()


BUCKET = 'bucket = "pics"\n'
DATABASE = '[postgres.db]\nroles = { reports = "read" }\n'


@pytest.mark.parametrize(
    ("old", "new", "field", "expected"),
    [
        ('roles = ["admin"]', "", "roles", ()),
        ('roles = ["admin"]', 'roles = ["reader"]', "roles", ("reader",)),
        ("", 'roles = ["admin"]', "roles", ()),
        ("may_submit = true", "", "may_submit", False),
        (ROUTE + 'sticky = true\nrate_limit = "1/s"\nredirect_from = "www.shop.test"', "", "claimed", ()),
        (ROUTE + "autoscale = { max = 2, requests = 5 }\nobjective = { latency = '1s' }", "", "routes", ()),
        ('route = ["shop.test", "admin.test", "tcp:5000"]', ROUTE, "routes", ("shop.test",)),
        (ROUTE, 'route = "shop.test/public"', "routes", ("shop.test/public",)),
        ('route = "*"', ROUTE, "routes", ("shop.test",)),
        (ROUTE, 'route = ["shop.test", "admin.test"]', "routes", ("shop.test",)),
        (ROUTE + 'password = "KEY"', ROUTE + 'password = "SITE"', "password", "SITE"),
        (ROUTE + 'password = "SITE"', ROUTE, "password", "SITE"),
        (BUCKET + "bucket_public = true", BUCKET, "bucket_public", ()),
        (BUCKET + "bucket_public = true", BUCKET + 'bucket_public = ["a/"]', "bucket_public", ("a/",)),
        (BUCKET, BUCKET + "bucket_public = true", "bucket_public", ()),
        (BUCKET + 'bucket_url = "http://f.test"', BUCKET + 'bucket_url = "https://f.test"', "bucket_url", "https://f.test"),
        (BUCKET + 'bucket_url = "http://f.test"', BUCKET, "bucket_url", ""),
        ("", 'secrets = ["KEY"]', "secrets", (SecretRef("shop.KEY", 1, "KEY"),)),
        ('secrets = { K = "GONE" }', 'secrets = { K = "KEY" }', "secrets", (SecretRef("shop.KEY", 1, "K"),)),
        ('env = { API_KEY = "a", N = "1" }', 'env = { API_KEY = "b", N = "2" }', "environment", (("API_KEY", "b"), ("N", "1"))),
        ('env = { MAIL = "smtp://shop:leaked@mail.test" }', "", "environment", ()),
    ],
)
def test_a_revert_restores_no_access_that_was_taken_away(old, new, field, expected):
    site = Site()
    site.deploy(old)
    site.deploy(new)
    site.revert()
    assert (site.code(), getattr(site.running(), field)) == (1, expected)


def test_a_rate_limit_and_a_password_follow_the_route_of_a_renamed_service():
    site = Site()
    site.deploy(ROUTE)
    site.deploy(ROUTE + 'password = "SITE"\nrate_limit = "2/s"', name="site")
    site.revert()
    assert (site.running().routes, site.running().password, site.running().rate.requests) == (("shop.test",), "SITE", 2)


@pytest.mark.parametrize(
    ("old", "new", "name", "field", "current"),
    [
        (ROUTE, 'route = "shop.internal"', "web", "routes", ("shop.internal",)),
        (ROUTE, "", "site", "routes", ()),
        (ROUTE, OTHER + ROUTE, "web", "routes", ()),
        ('roles = ["admin"]', "", "site", "roles", ()),
        (ROUTE, ROUTE + OTHER + 'route = "shop.test/admin"\npassword = "SITE"', "web", "password", "SITE"),
        (BUCKET, "", "web", "bucket", ""),
        ('uses = [".cache"]', "", "web", "uses", ()),
    ],
)
@pytest.mark.parametrize("access", ["current", "old"])
def test_the_user_decides_where_the_old_code_may_need_its_access(old, new, name, field, current, access):
    site = Site()
    site.apply(service("cache"))
    site.deploy(old)
    before = getattr(site.running(), field)
    site.deploy(new, name)
    with pytest.raises(ApiError, match=r"of shop\.web\): add --old-access .* or --current-access"):
        site.revert()
    assert site.latest().number == 2
    site.revert(access=access)
    assert getattr(site.running(), field) == (current if access == "current" else before)


def test_a_revert_stops_if_the_old_code_lists_a_removed_secret():
    site = Site()
    site.deploy('secrets = ["GONE"]')
    site.deploy("")
    site.set(removed=["GONE"])
    with pytest.raises(ApiError, match=r"lists the secret GONE, which was removed: .* or add --old-secrets"):
        site.revert(release=1)
    site.revert(release=1, old_secrets=True)
    assert site.values() == {"GONE": b"1"}


def test_a_restriction_of_a_release_under_way_counts():
    site = Site()
    site.deploy(ROUTE)
    site.do(Deploy(specs_in(f'[application]\nname = "shop"\n[service.web]\ncommand = "a"\n{ROUTE}password = "SITE"', 2)))
    site.revert()
    assert (site.code(), site.running().password) == (1, "SITE")


def test_a_revert_that_was_planned_before_another_release_is_rejected():
    site = changed_site()
    planned = RestoreRelease("shop", 1, 2, (site.machine.revisions["shop.web", 1].spec,))
    assert "another release" in site.propose(planned).reason


def test_a_cluster_with_an_older_node_reverts_only_if_that_loosens_nothing():
    site = changed_site()
    site.deploy(ROUTE + 'password = "SITE"')
    site.level = ACCESS_LEVEL - 1
    assert site.revert().restores == 3
    with pytest.raises(ApiError, match=r"keep the current secret GONE.*password of shop\.web: upgrade all nodes"):
        site.revert(release=1)
    site.revert(release=1, old_secrets=True, access="old")
    assert (site.values()["KEY"], site.running().password) == (b"leaked", "")


def fail_with(site, change):
    """Make a change during which no replica can start."""
    site.hosts[1].failure = Exit(Cause.NOT_STARTED, detail="bad key")
    change()
    site.hosts[1].failure = None
    site.run(SETTLE)


def test_a_release_that_fails_by_a_secret_is_undone_and_says_what_is_in_use_until_that_ends():
    site = Site()
    site.deploy(ROUTE)
    fail_with(site, lambda: site.set(KEY=b"bad", LATER=b"1", removed=["GONE"]))
    said = (
        "The old value of KEY is still in use by shop.web. The removed secret GONE is still in use by shop.web. "
        "The new secret LATER has not reached shop.web."
    )
    assert (site.latest().state, site.values()["KEY"], site.outdated()) == ("failed", b"leaked", said)
    assert site.latest().warning.startswith(said)
    site.deploy(ROUTE, command="missing")
    assert site.outdated() == said and site.latest().warning.startswith(said)
    site.set(KEY=b"good")
    assert (site.values()["KEY"], site.outdated(), site.latest().warning) == (b"good", "", "")


def test_a_failed_release_names_the_restrictions_that_are_not_in_force():
    site = Site()
    site.deploy(ROUTE)
    site.deploy(ROUTE + 'password = "SITE"', command="missing")
    assert site.latest().warning == "The restrictions of release 2 are not in force: password of shop.web."


def test_a_workload_outside_applications_keeps_its_secret_and_its_roles():
    site = Site()
    site.do(SetSecret("key", b"leaked"))
    for number, roles in enumerate([("admin",), ("admin",), ()]):
        site.apply(service(command=f"serve {number}", roles=roles, secrets=(SecretRef("key"),)), ticks=SETTLE)
    site.do(SetSecret("key", b"new"))
    site.run(SETTLE)
    for expected in "1", "0":
        call(site, ADMIN, "fleet.revert", name="api")
        site.run(SETTLE)
        spec = site.running("api")
        assert (spec.command[1], spec.roles, spec.secrets) == (expected, (), (SecretRef("key", 2),))


def test_a_workload_outside_applications_says_that_it_has_an_old_value():
    site = Site()
    site.do(SetSecret("key", b"leaked"))
    site.apply(service(secrets=(SecretRef("key"),)), ticks=SETTLE)
    fail_with(site, lambda: (site.do(SetSecret("key", b"bad")), site.run(SETTLE)))
    assert site.outdated("api") == "The old value of key is still in use by api."


def test_two_secrets_that_work_only_together_can_be_set_one_after_the_other():
    site = Site()
    for name in "chain", "key":
        site.do(SetSecret(name, b"old"))
    site.apply(service(secrets=(SecretRef("chain"), SecretRef("key"))), ticks=SETTLE)
    fail_with(site, lambda: (site.do(SetSecret("chain", b"new")), site.run(SETTLE)))
    site.do(SetSecret("key", b"new"))
    site.run(SETTLE)
    assert (site.running("api").secrets, site.outdated("api")) == ((SecretRef("chain", 2), SecretRef("key", 2)), "")


def test_the_proxy_keeps_https_and_whom_it_trusts():
    site = Site()
    for name in "chain", "key":
        site.do(SetSecret(name, b"pem"))
    old = 'trusted_proxies = ["0.0.0.0/0"]\nall_interfaces = true\nidle_timeout = "1s"'
    new = 'certificates = [{ certificate = "chain", key = "key" }]\ntrusted_proxies = ["10.0.0.0/8"]'
    for keys in old, new:
        site.do(Apply(parse_fleet_file(f"[proxy]\n{keys}", Path("fleet.toml")).specs))
    (expected,) = parse_fleet_file(f'[proxy]\n{new}\nidle_timeout = "1s"', Path("fleet.toml")).specs
    call(site, ADMIN, "fleet.revert", name="proxy")
    spec = site.machine.spec_of(site.workload("proxy"))
    assert (spec.tls, dict(spec.environment)) == (expected.tls, dict(expected.environment))
    assert spec.secrets == (SecretRef("chain", 1), SecretRef("key", 1))


def test_a_workload_keeps_the_role_as_which_it_signs_in_to_a_database():
    site = Site()
    site.deploy('uses = ["db"]\n' + DATABASE)
    site.deploy('uses = ["reports@db"]\n' + DATABASE)
    site.revert()
    assert (site.code(), site.running().used_roles) == (1, (("shop.db", "reports"),))
