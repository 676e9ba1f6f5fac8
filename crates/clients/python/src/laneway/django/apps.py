from django.apps import AppConfig

from . import _settings


class LanewayConfig(AppConfig):
    name = "laneway.django"
    label = "laneway"

    def ready(self) -> None:
        # A mistake in the setting stops the start, and not the first send.
        _settings.read()
