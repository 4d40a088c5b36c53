"""An S3 server for tests, which can inspect it and inject failures. It forwards requests to MinIO, or keeps the
files in memory.
"""

import base64
import hashlib
import ssl
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlsplit

from servers import HOST, Lab

PLACE = "s3://backups/wiber"
SLOW_DOWN, DENIED = (503, "SlowDown"), (403, "AccessDenied")

Refusal = tuple[int, str] | None


@dataclass
class Request:
    method: str
    host: str
    # Empty for a listing.
    key: str
    query: dict[str, str]
    at: float


class S3(ThreadingHTTPServer):
    """The S3 endpoint that the test's commands use. Like a bucket with Object Lock, it demands checksums."""

    request_queue_size = 128

    def __init__(self, lab: Lab, *, real: bool = False, page: int = 1000, tls: ssl.SSLContext | None = None) -> None:
        super().__init__((HOST, 0), Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.rule: Callable[[Request], Refusal] = lambda _: None
        self.files: dict[str, bytes] = {}
        self.times: dict[str, str] = {}
        self.seen: list[Request] = []
        self.uploaded_bytes = 0
        self.page, self.minio = page, ""
        lab.variables |= {"AWS_ACCESS_KEY_ID": "made-up", "AWS_SECRET_ACCESS_KEY": "made-up"}
        if real and lab.minio:
            lab.start_minio()
            self.minio = urlsplit(lab.variables["AWS_ENDPOINT_URL"]).netloc
        lab.variables["AWS_ENDPOINT_URL"] = f"http://{HOST}:{self.server_port}"
        threading.Thread(target=self.serve_forever, daemon=True).start()
        lab.ends.callback(self.shutdown)

    def put(self, key: str, body: bytes) -> None:
        self.times[key] = time.strftime("<LastModified>%Y-%m-%dT%H:%M:%S.000Z</LastModified>", time.gmtime())
        self.files[key] = body
        self.uploaded_bytes += len(body)

    def keys(self, part: str) -> list[str]:
        return [key for key in sorted(self.files) if part in key]

    def assert_no_key_is_written_twice_a_second(self) -> None:
        written: dict[str, float] = {}
        for request in self.seen:
            if request.method == "PUT":
                assert request.at - written.get(request.key, -1) >= 1, request.key
                written[request.key] = request.at

    def answer(self, request: Request, body: bytes) -> tuple[int, bytes]:
        if request.method == "PUT":
            self.put(request.key, body)
        elif request.method == "DELETE":
            self.files.pop(request.key, None)
        elif request.key:
            found = self.files.get(request.key)
            return error(404, "NoSuchKey") if found is None else (200, found)
        else:
            return 200, self.listing(request.query).encode()
        return 200, b""

    def listing(self, query: dict[str, str]) -> str:
        files, after = self.files.copy(), query.get("continuation-token", query.get("start-after", ""))
        keys = [key for key in sorted(files) if key > after and key.startswith(query.get("prefix", ""))]
        page = keys[: self.page]
        items = [
            f"<Contents><Key>{key}</Key><Size>{len(files[key])}</Size>{self.times.get(key, '')}</Contents>"
            for key in page
        ]
        if page != keys:
            items.append(f"<NextContinuationToken>{page[-1]}</NextContinuationToken>")
        return f'<ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">{"".join(items)}</ListBucketResult>'


def error(status: int, code: str) -> tuple[int, bytes]:
    return status, f"<Error><Code>{code}</Code></Error>".encode()


class Handler(BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True
    server: S3

    def handle(self) -> None:
        # Ignore broken connections, because tests kill the clients.
        with suppress(ConnectionError, ssl.SSLEOFError):
            super().handle()

    def serve(self) -> None:
        status, body = self.answer(self.rfile.read(int(self.headers.get("content-length", 0))))
        self.send_response_only(status)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_DELETE = serve

    def answer(self, body: bytes) -> tuple[int, bytes]:
        url, host = urlsplit(self.path), self.headers["host"]
        key = unquote(url.path).removeprefix("/" if host.startswith("backups.") else "/backups/")
        request = Request(self.command, host, key, dict(parse_qsl(url.query)), time.monotonic())
        self.server.seen.append(request)
        if refusal := self.server.rule(request):
            return error(*refusal)
        checksum = base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()
        if self.command == "PUT" and self.headers["content-md5"] != checksum:
            return error(400, "InvalidRequest")
        if not self.server.minio:
            return self.server.answer(request, body)
        with closing(HTTPConnection(self.server.minio, timeout=60)) as connection:
            connection.request(self.command, self.path, body or None, dict(self.headers))
            answer = connection.getresponse()
            return answer.status, answer.read()
