"""The public prefixes that `loggos fleet init` proposes."""

import pytest

from tests.deployment.init.test_init import DJANGO, drafted

BACKEND = "'BACKEND': 'storages.backends.s3.S3Storage'"
DEFAULT = f"STORAGES = {{'default': {{{BACKEND}}}}}\n"
UNSIGNED = "AWS_QUERYSTRING_AUTH = False\n"
IMPORT = "from storages.backends.s3 import S3Storage\n"
PRIVATE = "class Private(S3Storage):\n    location = 'private'\n    default_acl = 'private'\n"


def entry(options):
    return f"STORAGES['a'] = {{{BACKEND}, 'OPTIONS': {options}}}\n"


def proposed(folder, code, host=""):
    manage = "import django\nos.environ.setdefault('DJANGO_SETTINGS_MODULE', 'site_.settings')"
    file, draft = drafted(folder, DJANGO | {"site_/storage.py": code, "manage.py": manage}, host)
    return file["defaults"], draft


@pytest.mark.parametrize(
    ("code", "public"),
    [
        (DEFAULT, None),
        (DEFAULT + "# " + UNSIGNED, None),
        (DEFAULT + "AWS_S3_CUSTOM_DOMAIN = os.environ.get('CDN')", None),
        (DEFAULT + "AWS_S3_CUSTOM_DOMAIN = 'cdn.test'\nAWS_CLOUDFRONT_KEY = os.environ['KEY']", None),
        (UNSIGNED + entry({"querystring_auth": True}), None),
        (DEFAULT + UNSIGNED, True),
        (DEFAULT + "AWS_QUERYSTRING_AUTH = env.bool('SIGN', default=False)", True),
        (DEFAULT + "AWS_S3_CUSTOM_DOMAIN = f'{NAME}.cdn.test'", True),
        (DEFAULT + "AWS_DEFAULT_ACL = 'public-read'\nAWS_LOCATION = 'up/'", ["up/"]),
        (entry({"querystring_auth": False, "location": "media"}), ["media/"]),
        ("SHARED = {'querystring_auth': False}\n" + entry("{**SHARED, 'location': 'a'}"), ["a/"]),
        (UNSIGNED + entry({"location": "media"}) + entry({"location": "static"}), ["media/", "static/"]),
        (IMPORT + UNSIGNED + PRIVATE + "PLACE = 'm'\nclass Media(S3Storage):\n    location = settings.PLACE", ["m/"]),
        (IMPORT + DEFAULT + "logos = S3Storage(location='logos', querystring_auth=False)", ["logos/"]),
    ],
)
def test_only_what_has_unsigned_links_becomes_public(tmp_path, code, public):
    defaults, draft = proposed(tmp_path, code)
    assert (defaults.get("bucket_public"), defaults.get("bucket_url")) == (public, public and "http://localhost:8000")
    assert ("lets anyone read" in str(draft.warnings)) == bool(public)


@pytest.mark.parametrize("code", [PRIVATE, "AWS_LOCATION = tenant()", "AWS_LOCATION = os.environ['PLACE']"])
def test_a_doubtful_prefix_is_left_to_the_user(tmp_path, code):
    defaults, draft = proposed(tmp_path, DEFAULT + UNSIGNED + code)
    assert "bucket_public" not in defaults and "get 403" in str(draft.warnings)


def test_wagtail_serves_its_documents_itself(tmp_path):
    defaults, draft = proposed(tmp_path, DEFAULT + UNSIGNED + "APPS = ['wagtail.images']\nAWS_DEFAULT_ACL = 'private'", "a.org")
    assert defaults["bucket_public"] == ["avatar_images/", "images/", "original_images/"]
    assert defaults["bucket_url"] == "https://a.org" and "serve_view" in draft.files["fleet_settings.py"]


def test_the_user_is_not_asked_for_the_buckets_name(tmp_path):
    _, draft = proposed(tmp_path, DEFAULT + "NAME = os.environ['AWS_STORAGE_BUCKET_NAME']")
    assert "AWS" not in str(draft.steps)


def test_variables_with_a_prefix_get_the_buckets_values(tmp_path):
    code = DEFAULT + "AWS_ACCESS_KEY_ID = env('DJANGO_AWS_ACCESS_KEY_ID')\nURL = os.environ['DATABASE_URL']"
    _, draft = drafted(tmp_path, DJANGO | {"site_/storage.py": code, "requirements.txt": "psycopg"})
    assert draft.get("defaults.env", "DJANGO_AWS_ACCESS_KEY_ID") == "${AWS_ACCESS_KEY_ID}" and "AWS" not in str(draft.steps)
