"""Uses the API through the package that .ci/openapi generates from the OpenAPI file. Arguments: URL USER PASSWORD."""

import base64
import io
import sys

from generated import AuthenticatedClient
from generated.api.jobs import cancel_message, get_message, get_result, send_batch, send_message
from generated.models import BatchMessage, Ending
from generated.types import File

url, user, password = sys.argv[1:]
client = AuthenticatedClient(url, token=base64.b64encode(f"{user}:{password}".encode()).decode(), prefix="Basic")

sent = send_message.sync("prompts", client=client, body=File(io.BytesIO(b"hello")), idempotency_key="chat-17")
assert not sent.duplicate, sent
result = get_result.sync("prompts", sent.id, client=client, wait="1m")
assert result.payload.read() == b"HELLO", result
message = get_message.sync("prompts", sent.id, client=client)
assert (message.unique_key, message.groups[0].ending) == ("chat-17", Ending.DONE), message

result = send_message.sync("prompts", client=client, body=File(io.BytesIO(b"in one step")), wait="1m")
assert result.payload.read() == b"IN ONE STEP", result

batch = send_batch.sync("prompts", client=client, body=[BatchMessage(body="later", delay="1h")])
assert cancel_message.sync("prompts", batch.results[0].id, client=client) == []
assert get_result.sync("prompts", batch.results[0].id, client=client).ending == Ending.CANCELLED

error = send_message.sync("missing", client=client, body=File(io.BytesIO(b"x")))
assert (error.code, error.stored) == ("topic_not_found", "no"), error
print(sent.id)
