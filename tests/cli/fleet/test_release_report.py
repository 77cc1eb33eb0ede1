"""What `apply` says about a release's build and routes."""

from types import SimpleNamespace

from loggos.cli.fleet.changes import show_routes
from loggos.cli.fleet.releasing import describe_artifact
from loggos.client.admin_api import AdminError
from loggos.fleet.api.views import ArtifactView


def test_a_promoted_build_is_not_said_to_follow_its_variables():
    """A changed secret does not build it again (heroku-pipelines#45)."""
    own = ArtifactView("build", "a" * 64, "linux", ("API_URL",), "shop.web", 7)
    promoted = ArtifactView("build", "a" * 64, "linux", ("API_URL",))
    assert describe_artifact(own) == "aaaaaaaaaaaa for linux, which depends on API_URL"
    assert describe_artifact(promoted) == "aaaaaaaaaaaa for linux, which was promoted, and was built with its source's API_URL"


def test_a_user_who_may_not_view_the_proxy_learns_the_host_of_a_preview(capsys):
    def refuse(request):
        raise AdminError("user ci may not view proxy", 403)

    show_routes(SimpleNamespace(send=refuse), ["cart-ba2c42.preview.example.org"])
    said = " ".join(capsys.readouterr().out.split())
    assert said == "Whether the proxy serves cart-ba2c42.preview.example.org is unknown: user ci may not view proxy"
