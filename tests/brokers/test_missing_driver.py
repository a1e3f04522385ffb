"""A URL whose driver is not installed is refused with the command that installs it."""

import sys

import pytest

from dibs import BadURL
from dibs.brokers.schemes import SCHEMES
from dibs.brokers.url import read


@pytest.mark.parametrize("name", [name for name, scheme in SCHEMES.items() if scheme.driver])
def test_the_error_names_the_package_to_install(name, monkeypatch):
    module = SCHEMES[name].driver.module
    monkeypatch.setitem(sys.modules, module, None)

    with pytest.raises(BadURL, match=f"is not installed. Install it: .* install .*{module}"):
        read(f"{name}://user@host/shop")
