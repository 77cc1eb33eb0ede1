"""Who gets the file of CAs for Node.js. tests/interop/databases shows that Node.js accepts it."""

from pathlib import Path

import psutil
import pytest

from loggos.fleet.runner.containers import with_image_variables
from loggos.fleet.runner.node_ca import NODE_CA_FILE, NODE_CA_VARIABLE
from tests.databases.postgres.kit import apply
from tests.fleet.running import running_fleet

FLEET_FILE = """
[application]
name = "shop"
build = 'echo "$NODE_EXTRA_CA_CERTS" > of_build'

[defaults]
bucket = "pics"

[service.web]
command = "sleep 3600"
healthy_after = "0s"

[service.own]
command = "sleep 3600"
healthy_after = "0s"
env.NODE_EXTRA_CA_CERTS = "own.pem"
"""


def test_an_images_own_file_takes_precedence_over_the_default_only():
    default = {NODE_CA_VARIABLE: f"/secrets/{NODE_CA_FILE}"}
    of_image = {NODE_CA_VARIABLE: "/etc/company.pem"}
    of_user = {NODE_CA_VARIABLE: "/own.pem"}
    assert with_image_variables({}, default) == default
    assert with_image_variables(of_image, default) == of_image
    assert with_image_variables(of_image, of_user) == of_user


@pytest.mark.process
def test_a_task_gets_the_file_unless_it_names_its_own_and_its_build_does_not(tmp_path):
    with running_fleet(1, secure=True) as fleet:
        apply(fleet, tmp_path, FLEET_FILE)
        web, own = (psutil.Process(fleet.ready(name)[0]["pid"]) for name in ("shop.web", "shop.own"))
        assert Path(web.environ()[NODE_CA_VARIABLE]).read_text().count("BEGIN CERTIFICATE") == 1
        assert NODE_CA_FILE not in Path(web.cwd(), "of_build").read_text()
        assert own.environ()[NODE_CA_VARIABLE] == "own.pem"
