"""Calls the gateway through the code of openapi-python-client. The arguments are its URL and a token."""

import io
import sys

from wiber_client import AuthenticatedClient, models
from wiber_client.api.cluster import get_cluster
from wiber_client.api.messages import publish, read_records
from wiber_client.api.server_functions import fn_publish_record, fn_read_value
from wiber_client.types import File

TOPIC = "orders/us"
client = AuthenticatedClient(sys.argv[1], token=sys.argv[2], raise_on_unexpected_status=True)

with_header = client.with_headers({"wiber-header-kind": "raw"})
publish.sync(TOPIC, client=with_header, body=File(io.BytesIO(b"\xff\0")), key="tea")
message = {"topic": TOPIC, "text": "hello", "headers": {"Kind": "text"}}
fn_publish_record.sync(client=client, body=models.FnPublishRecordBody.from_dict(message))

page = read_records.sync(TOPIC, client=client, from_=1)
assert isinstance(page, models.Page), page
assert [(record.data or record.text, record.to_dict()["headers"]) for record in page.records] == [
    ("/wA=", {"kind": "raw"}),
    ("hello", {"Kind": "text"}),
], page

missing = fn_read_value.sync(client=client, body=models.FnReadValueBody(topic=TOPIC, key="coffee"))
assert isinstance(missing, models.Error) and missing.code == "no_value", missing
view = get_cluster.sync(client=client)
assert isinstance(view, models.ClusterView) and len(view.nodes) == 3, view
