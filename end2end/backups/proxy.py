"""Backups through an HTTP proxy."""

import base64
import select
import socket
import ssl
import threading
from contextlib import suppress
from socketserver import BaseRequestHandler, ThreadingTCPServer

from backups import follow
from fresh import await_restorable, with_journal
from s3 import PLACE, S3
from servers import HOST, Lab


class Proxy(ThreadingTCPServer):
    """A proxy that requires authentication, and forwards every connection to one local port."""

    daemon_threads = True

    def __init__(self, lab: Lab, port: int) -> None:
        super().__init__((HOST, 0), Handler)
        self.port, self.address, self.seen = port, f"{HOST}:{self.server_address[1]}", list[str]()
        threading.Thread(target=self.serve_forever, daemon=True).start()
        lab.ends.callback(self.shutdown)


class Handler(BaseRequestHandler):
    server: Proxy

    def handle(self) -> None:
        # Ignore broken connections, because tests kill the clients.
        with suppress(ConnectionError):
            near, head = self.request, self.request.recv(65536)
            if base64.b64encode(b"ada:se@cret") not in head:
                near.sendall(b"HTTP/1.1 407 Login\r\nconnection: close\r\ncontent-length: 0\r\n\r\n")
                return
            self.server.seen.append(head.split()[1].decode())
            with socket.create_connection((HOST, self.server.port)) as far:
                if head.startswith(b"CONNECT"):
                    near.sendall(b"HTTP/1.0 200 Connection established\r\n\r\n")
                else:
                    far.sendall(head)
                while data := (source := select.select([near, far], [], [])[0][0]).recv(65536):
                    (far if source is near else near).sendall(data)


def a_bucket_is_reached_through_a_proxy(lab: Lab, has_tls: float) -> None:
    cluster, tls = with_journal(lab), None
    if has_tls:
        cluster.ok("certs")
        tls, certs = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), cluster.root / "certs"
        tls.load_cert_chain(certs / "node-n0.pem", certs / "node-n0.key")
        lab.variables["AWS_CA_BUNDLE"] = str(certs / "ca.pem")
    proxy, closed = Proxy(lab, S3(lab, tls=tls).server_port), f"{HOST}:{lab.port()}"
    lab.variables |= {"AWS_ENDPOINT_URL": f"{'https' if tls else 'http'}://{closed}", "HTTPS_PROXY": proxy.address}
    for url, hint in ("", "--proxy"), (f"ada:secret@{proxy.address}", "407"), (f"ftp://a:secret@{closed}", "must look"):
        code, said = lab.run("backup", "--list", PLACE, "--proxy", url)
        assert code and hint in said and "secret" not in said, said
        assert hint != "407" or tls or f"the proxy {proxy.address}" in said, said
    code, said = cluster.run("backup", "--follow", PLACE, "--proxy", f"ada:secret@{proxy.address}")
    assert code and "407" in said, said
    lab.variables["WIBER_S3_PROXY"] = f"http://ada:se%40cret@{proxy.address}"
    cluster.ok("pub", "journal", "one")
    follow(cluster, PLACE)
    await_restorable(cluster, PLACE)
    assert all(target.startswith(closed if tls else f"http://{closed}/") for target in proxy.seen)
