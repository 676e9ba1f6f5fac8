"""Buys tickets with the tasks that pretix's shop sends, until the file `stop` exists."""

import time
from datetime import datetime, timedelta, timezone
from pathlib import Path
from typing import Any

import django
from django.apps import apps
from django.core.management import call_command
from django.test import override_settings
from django_scopes import scopes_disabled
from rig import WAIT, wait_until


def create_ticket() -> Any:
    from pretix.base.models import Organizer
    from pretix.base.settings import GlobalSettingsObject

    # Creating the tables directly saves the minutes that pretix's migrations take.
    with override_settings(MIGRATION_MODULES=dict.fromkeys(apps.app_configs)):
        call_command("migrate", run_syncdb=True, skip_checks=True, verbosity=0)
    GlobalSettingsObject().settings.update_check_perform = False
    event = Organizer.objects.create(name="Hall", slug="hall").events.create(
        name="Concert", slug="concert", live=True, date_from=datetime.now(timezone.utc) + timedelta(days=30)
    )
    ticket = event.items.create(name="Ticket", default_price=0)
    event.quotas.create(name="Seats", size=None).items.add(ticket)
    return ticket


def buy(ticket: Any, cart: str) -> None:
    from pretix.base.services.cart import add_items_to_cart
    from pretix.base.services.orders import perform_order
    from pretix.helpers.celery import get_task_result

    items = [{"item": ticket.pk, "variation": None, "count": 1}]
    add_items_to_cart.delay(ticket.event_id, items, cart).get(WAIT)
    [position] = ticket.cartposition_set.filter(cart_id=cart)
    payment = {"id": cart, "provider": "free", "info_data": {}, "multi_use_supported": False}
    # An order without an address sends no mail.
    sent = perform_order.delay(ticket.event_id, [payment], [position.pk], locale="en", cart_id=cart)
    # The shop's waiting page polls like this.
    wait_until("the order", lambda: get_task_result(sent.id, perform_order).ready())
    print("bought", sent.get(WAIT)["order_id"])


def main() -> None:
    ticket, bought = create_ticket(), 0
    print("the shop is open")
    while not Path("stop").exists():
        buy(ticket, f"cart-{bought}")
        bought += 1
        time.sleep(0.3)
    assert ticket.orderposition_set.count() == bought
    assert not ticket.cartposition_set.exists()


if __name__ == "__main__":
    django.setup()
    with scopes_disabled():
        main()
