"""The table that `laneway outbox schema` prints."""

from typing import Any

from django.db import migrations

from .. import _settings

SCHEMA = """
CREATE TABLE IF NOT EXISTS "laneway_outbox" (
    id bigint GENERATED ALWAYS AS IDENTITY (CACHE 1) PRIMARY KEY,
    uid uuid NOT NULL DEFAULT gen_random_uuid(),
    kind text NOT NULL DEFAULT 'message' CHECK (kind IN ('message', 'lane')),
    queue text NOT NULL,
    key text,
    body text NOT NULL,
    options jsonb,
    created_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    error text
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000);
CREATE INDEX IF NOT EXISTS "laneway_outbox_waiting" ON "laneway_outbox" (kind, queue, id) WHERE error IS NULL;
CREATE INDEX IF NOT EXISTS "laneway_outbox_failed" ON "laneway_outbox" (id) WHERE error IS NOT NULL;
"""


class RunOnOutboxDatabase(migrations.RunSQL):
    def database_forwards(self, app_label: str, schema_editor: Any, *states: object) -> None:
        connection = schema_editor.connection
        if connection.vendor == "postgresql" and connection.alias == _settings.read()["DATABASE"]:
            schema_editor.execute(self.sql, params=None)


class Migration(migrations.Migration):
    initial = True
    # Going back keeps the table, which may hold messages.
    operations = (RunOnOutboxDatabase(SCHEMA, migrations.RunSQL.noop),)
