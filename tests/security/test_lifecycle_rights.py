"""The rights that lifecycle rules need, and what an owner sees of an expiry, on a real cluster."""

import pytest
from botocore.exceptions import ClientError

from loggos.security.grants import Grant, Operation, ResourceType
from tests.security.test_access_keys import add_user, client
from tests.security.test_admin_api import get
from tests.waiting import wait_for

pytestmark = pytest.mark.process
RULES = {"Rules": [{"Status": "Enabled", "Prefix": "", "Expiration": {"Date": "2020-01-01"}}]}


def test_only_a_user_who_may_delete_everything_in_the_bucket_sets_rules(secured):
    add_user(secured, "sweeper")
    deny = Grant("user:sweeper", ResourceType.FILE, "/sweeper/kept", Operation.DELETE, is_deny=True)
    secured.api.call("grants/change", add=[deny])
    key = secured.api.call("access-keys/create", user="sweeper")
    s3 = client(secured, key)
    s3.create_bucket(Bucket="sweeper")
    s3.put_object(Bucket="sweeper", Key="kept")
    with pytest.raises(ClientError, match="DELETE on /sweeper and everything below it"):
        s3.put_bucket_lifecycle_configuration(Bucket="sweeper", LifecycleConfiguration=RULES)
    secured.api.call("grants/change", remove=[deny])
    s3 = client(secured, key)
    s3.put_bucket_lifecycle(Bucket="sweeper", LifecycleConfiguration=RULES)
    wait_for(lambda: 'loggos_files_s3_expiries_total{result="deleted"} 1' in get(secured.admin, "/metrics")[1])
    wait_for(lambda: "applied lifecycle rules" in secured.log())
    assert s3.list_objects_v2(Bucket="sweeper")["KeyCount"] == 0
