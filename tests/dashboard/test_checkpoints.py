"""Checkpoints and snoozes on a job's page."""

import httpx
import pytest
from playwright.sync_api import expect

from tests.conformance.saving import snoozed
from tests.dashboard.looking import eye
from tests.dashboard.serving import served


def test_checkpoints_and_the_last_snooze_stay_text(browser, scene):
    snoozed(scene.broker)

    with served(scene.app) as dashboard, eye(browser) as tab:
        page = tab.open(f"{dashboard.url}/job?id=j")

        expect(page.locator(".title")).to_contain_text("snoozed 12 times")
        expect(page.locator("[data-key=snooze]")).to_contain_text("<img src=x")
        expect(page.get_by_role("region", name="Checkpoints")).to_contain_text("<img src=x")
        tab.check_modes()
        tab.check_access()


@pytest.mark.parametrize("is_private", [False, True], ids=["hidden arguments", "private"])
def test_private_jobs_and_hidden_arguments_reveal_no_checkpoint_or_reason(scene, is_private):
    snoozed(scene.broker, is_private=is_private)

    with served(scene.app, hide_arguments=not is_private) as dashboard:
        text = httpx.get(f"{dashboard.url}/job?id=j").text

    assert "snoozed 12 times" in text
    assert "s3cret" not in text
