"""Creates the same tables as ``leasemq outbox schema``, with defaults and settings that a model cannot state."""

from typing import Any

from django.db import migrations, models
from django.db.models.functions import Now

from leasemq import outbox


class CreateTables(migrations.CreateModel):  # type: ignore[misc]
    def database_forwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:
        connection = schema_editor.connection
        if self.allow_migrate_model(connection.alias, to_state.apps.get_model(app_label, self.name)):
            for statement in outbox.schema("postgres" if connection.vendor == "postgresql" else connection.vendor):
                schema_editor.execute(statement, None)

    def database_backwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:
        super().database_backwards(app_label, schema_editor, from_state, to_state)
        if self.allow_migrate_model(schema_editor.connection.alias, from_state.apps.get_model(app_label, self.name)):
            schema_editor.execute("DROP TABLE IF EXISTS leasemq_outbox_relay")


class Migration(migrations.Migration):  # type: ignore[misc]
    initial = True
    operations = (
        CreateTables(
            name="Row",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("token", models.CharField(max_length=36)),
                ("topic", models.CharField(max_length=127)),
                ("message", models.TextField()),
                ("created_at", models.DateTimeField(db_default=Now())),
                ("error", models.CharField(blank=True, db_default="", max_length=255)),
            ],
            options={"db_table": "leasemq_outbox"},
        ),
    )
