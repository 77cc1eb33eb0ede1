"""The export of an application, and of secrets that are variables."""

from pathlib import Path

import yaml

from loggos.fleet.export.bundle import DATABASES_NAME, RELEASE_NAME, export
from loggos.fleet.fleet_file.reader import read_fleet_file
from tests.fleet.export.test_export import objects_of

NOTES = Path(__file__).parents[3] / "examples/notes"


def test_an_application_is_built_and_migrated_before_it_rolls():
    bundle = export(read_fleet_file(NOTES), Path("out"))
    assert "collectstatic" in bundle.files["Dockerfile"].splitlines()[-1]
    assert yaml.safe_load(bundle.files[RELEASE_NAME])["metadata"]["name"] == "notes-release"
    assert [step.split()[1] for step in bundle.commands[-1].split("&&")] == ["delete", "apply", "wait", "apply"]
    objects = objects_of(NOTES)
    assert "Job/notes-release" not in objects
    (container,) = objects["Deployment/notes-web"]["template"]["spec"]["containers"]
    assert {"secretRef": {"name": "notes-secrets", "optional": True}} in container["envFrom"]
    assert container["readinessProbe"]["httpGet"]["httpHeaders"] == [{"name": "Host", "value": "notes.localhost"}]
    assert container["args"][-1].startswith("exec gunicorn") and '"-g"' not in bundle.files["Dockerfile"]


def test_a_secret_variable_refers_to_its_secret(tmp_path):
    (tmp_path / "fleet.toml").write_text('[service.a]\ncommand = "a"\nsecrets = { URL = "db", UV_INDEX_A_PASSWORD = "pypi" }')
    pod = objects_of(tmp_path)["Deployment/a"]["template"]["spec"]
    assert {"name": "URL", "valueFrom": {"secretKeyRef": {"name": "db", "key": "value"}}} in pod["containers"][0]["env"]
    assert "pypi" not in str(pod)


def variables_of(body):
    return {each["name"]: each.get("value") or each["valueFrom"] for each in body["template"]["spec"]["containers"][0]["env"]}


def test_volumes_become_claims_and_a_database_a_cluster(tmp_path):
    used = 'uses = ["db", "redis"]\nenv = { REDIS_URL = "redis://:${REDIS_PASSWORD}@${REDIS_ADDRESS}" }'
    services = f'[service.redis]\ncommand = "a"\nvolumes = ["data"]\n[service.web]\ncommand = "b"\n{used}'
    (tmp_path / "fleet.toml").write_text(f'[application]\nname = "notes"\n[postgres.db]\n{services}')
    objects = objects_of(tmp_path)
    redis = objects["StatefulSet/notes-redis"]
    (claim,) = redis["volumeClaimTemplates"]
    mount = {"name": claim["metadata"]["name"], "mountPath": variables_of(redis)["LOGGOS_VOLUME_DATA"]}
    assert mount in redis["template"]["spec"]["containers"][0]["volumeMounts"]
    assert objects[f"Service/{redis['serviceName']}"]["clusterIP"] == "None"
    web = variables_of(objects["Deployment/notes-web"])
    assert web.popitem() == ("REDIS_URL", "redis://:$(REDIS_PASSWORD)@$(REDIS_ADDRESS)")
    assert web["REDIS_ADDRESS"] == f"notes-redis:{objects['Service/notes-redis']['ports'][0]['port']}"
    assert web["DATABASE_URL"] == {"secretKeyRef": {"name": "notes-db-app", "key": "uri"}}
    assert web["DB_PASSWORD"] == {"secretKeyRef": {"name": "notes-db-app", "key": "password"}}
    cluster = yaml.safe_load(export(read_fleet_file(tmp_path), Path("out")).files[DATABASES_NAME])
    assert (cluster["kind"], cluster["metadata"]["name"]) == ("Cluster", "notes-db") and "StatefulSet/notes-db" not in objects


def test_a_pool_becomes_a_pooler_that_the_release_command_bypasses(tmp_path):
    text = '[application]\nname = "a"\nrelease = "migrate"\n[defaults]\nuses = ["db"]\n[service.web]\ncommand = "web"\n'
    (tmp_path / "fleet.toml").write_text(f"{text}[postgres.db]\npool = true")
    _, pooler = yaml.safe_load_all(export(read_fleet_file(tmp_path), Path("out")).files[DATABASES_NAME])
    assert (pooler["kind"], pooler["metadata"]["name"], pooler["spec"]["cluster"]) == ("Pooler", "a-db-pooler", {"name": "a-db"})
    web = variables_of(objects_of(tmp_path)["Deployment/a-web"])
    assert web["DATABASE_POOLED_URL"] == "postgresql://$(DB_USER):$(DB_PASSWORD)@a-db-pooler:5432/$(DB_NAME)"
    files = export(read_fleet_file(tmp_path), Path("out")).files
    assert "".join(files.values()).count("@a-db-rw:5432/") == 2  # the release command's two names for the URL


def test_a_named_port_is_checked_and_reached(tmp_path):
    server = '[service.a]\ncommand = ["a", "$PORT_API"]\nports = ["api"]\nready = "api:/up"'
    (tmp_path / "fleet.toml").write_text(f'{server}\n[service.b]\ncommand = "b"\nuses = ["a"]')
    objects = objects_of(tmp_path)
    port = int(variables_of(objects["Deployment/a"])["PORT_API"])
    (container,) = objects["Deployment/a"]["template"]["spec"]["containers"]
    assert (container["args"], container["readinessProbe"]["httpGet"]) == (["a", "$(PORT_API)"], {"path": "/up", "port": port})
    targets = {str(each["port"]): each["targetPort"] for each in objects["Service/a"]["ports"]}
    assert targets[variables_of(objects["Deployment/b"])["A_PORT_API"]] == port


def test_the_missing_authority_of_a_database_is_a_difference(tmp_path):
    (tmp_path / "fleet.toml").write_text('[postgres.db]\n[service.a]\ncommand = "a"\nuses = ["db"]\nenv.CA = "${DB_CA_FILE}"')
    assert "DB_CA_FILE is not set" in str(export(read_fleet_file(tmp_path), Path("out")).differences)
