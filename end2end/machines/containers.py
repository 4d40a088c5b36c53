"""Runs config/kubernetes.yaml and config/compose.yaml by imitating Kubernetes and Docker Compose."""

import base64
import json
import os
import secrets
import socket
import ssl
import subprocess
import threading
from functools import partial
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import yaml

from network import NAME_SERVER, USER, Machine, Network, run, wait_for

CONFIG = Path(__file__).parents[2] / "config"


def project(pod: Machine, version: str, text: str) -> None:
    """Updates a ConfigMap's file as the kubelet does: by swapping a link."""
    pod.write(f"..{version}/cluster.yaml", text)
    (pod.etc / "..new").symlink_to(f"..{version}")
    (pod.etc / "..new").replace(pod.etc / "..data")
    if not (pod.etc / "cluster.yaml").exists():
        (pod.etc / "cluster.yaml").symlink_to("..data/cluster.yaml")


def passes(pod: Machine, probe: dict[str, Any]) -> bool:
    connection = HTTPConnection(pod.address, probe["httpGet"]["port"], probe["timeoutSeconds"])
    try:
        connection.request("GET", probe["httpGet"]["path"], headers={"Host": "wiber.default"})
        return connection.getresponse().status == 200
    except OSError:
        return False
    finally:
        connection.close()


class ApiServer(HTTPServer):
    """Stores the Secrets that a pod creates, as the API server of Kubernetes does."""

    TOKEN = secrets.token_hex(16)

    def __init__(self, folder: Path) -> None:
        super().__init__((NAME_SERVER, 443), CreateSecret)
        self.secrets: dict[str, dict[str, bytes]] = {}
        self.ca = folder / "api.pem"
        key = folder / "api.key"
        words = f"req -x509 -newkey rsa:2048 -nodes -subj /CN=api -addext subjectAltName=IP:{NAME_SERVER}"
        run("openssl", *words.split(), "-keyout", key, "-out", self.ca)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.ca, key)
        self.socket = context.wrap_socket(self.socket, server_side=True)
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def run_job(self, pod: Machine, command: list[str]) -> str:
        """Runs a command with a service account."""
        account = pod.root / "var/run/secrets/kubernetes.io/serviceaccount"
        account.mkdir(parents=True, exist_ok=True)
        for name, text in {"ca.crt": self.ca.read_text(), "token": self.TOKEN, "namespace": "default"}.items():
            (account / name).write_text(text)
        clean, ignore, *rest = pod.command(*command)
        return run(clean, ignore, f"KUBERNETES_SERVICE_HOST={NAME_SERVER}", "KUBERNETES_SERVICE_PORT=443", *rest)

    def mount_secrets(self, pod: Machine, owner: dict[str, Any]) -> None:
        """Gives a pod the files of the Secrets that its volumes name."""
        spec = owner["spec"]["template"]["spec"]
        paths = {mount["name"]: mount["mountPath"] for mount in spec["containers"][0]["volumeMounts"]}
        for volume in spec["volumes"]:
            secret = volume.get("secret", {})
            files = self.secrets.get(secret.get("secretName", ""), {})
            for name in [item["key"] for item in secret["items"]] if "items" in secret else files:
                file = pod.root / paths[volume["name"]].lstrip("/") / name
                file.parent.mkdir(exist_ok=True)
                file.write_bytes(files[name])
                os.chown(file, 0, USER)
                file.chmod(secret["defaultMode"])


class CreateSecret(BaseHTTPRequestHandler):
    server: ApiServer

    def do_POST(self) -> None:
        assert self.path == "/api/v1/namespaces/default/secrets"
        assert self.headers["authorization"] == f"Bearer {ApiServer.TOKEN}"
        secret = json.loads(self.rfile.read(int(self.headers["content-length"])))
        files = {name: base64.b64decode(data) for name, data in secret["data"].items()}
        is_new = self.server.secrets.setdefault(secret["metadata"]["name"], files) is files
        self.send_response(201 if is_new else 409)
        self.send_header("content-length", "0")
        self.end_headers()


def assert_refuses_strangers(node: Machine) -> None:
    with socket.create_connection((node.address, 9101), 10) as stranger:
        stranger.sendall(b"READ lobby\n")
        assert stranger.makefile("rb").readline().startswith(b"ERR unauthorized")


def side_pod(network: Network, owner: dict[str, Any], address: str, text: str) -> tuple[Machine, list[str]]:
    """Creates the pod of a Deployment or a Job, with empty volumes. Returns the pod and its command."""
    [container] = owner["spec"]["template"]["spec"]["containers"]
    pod = Machine(network, container["name"], address)
    for mount in container["volumeMounts"]:
        pod.mount_disk(pod.root / mount["mountPath"].lstrip("/"))
    project(pod, "first", text)
    return pod, container["command"]


def succeeds(machine: Machine, *words: str) -> bool:
    return subprocess.run(machine.command(*words), capture_output=True, check=False).returncode == 0


def check_gateway(gateway: Machine, command: list[str], secret: str, text: str) -> None:
    """Starts a gateway whose secret is mounted at the path `secret`, and waits until it admits users."""
    gateway.write("cluster.yaml", text)
    file = gateway.root / secret.lstrip("/")
    file.parent.mkdir(parents=True)
    file.write_text(secrets.token_hex(32))
    gateway.start(*command)
    probe = {"httpGet": {"path": "/healthz", "port": 8000}, "timeoutSeconds": 6}
    wait_for("the port for users", partial(passes, gateway, probe))
    gateway.stop()


def kubernetes(network: Network) -> None:
    objects = yaml.safe_load_all((CONFIG / "kubernetes.yaml").read_text())
    config, _account, _role, _binding, certs, headless, service, _budget, stateful, _claim, backup = objects
    spec, text = stateful["spec"], config["data"]["cluster.yaml"]
    [container] = spec["template"]["spec"]["containers"]
    pods = [Machine(network, f"{stateful['metadata']['name']}-{at}", f"10.7.0.1{at}") for at in range(spec["replicas"])]

    def await_ready(pod: Machine) -> None:
        wait_for(f"{pod.name} is ready", partial(passes, pod, container["readinessProbe"]))

    def start(pod: Machine) -> None:
        pod.start(*container["command"])
        wait_for(f"{pod.name} lives", partial(passes, pod, container["livenessProbe"]))
        if not headless["spec"].get("publishNotReadyAddresses"):
            await_ready(pod)
        network.names[f"{pod.name}.{spec['serviceName']}"] = [pod.address]

    api = ApiServer(network.folder)
    maker, command = side_pod(network, certs, "10.7.0.29", text)
    assert "made the Secret" in api.run_job(maker, command)
    # Each `kubectl apply` runs the Job again, with an empty volume.
    maker.mount_disk(maker.root / "etc/wiber-certs")
    assert "kept the Secret" in api.run_job(maker, command)

    writer, command = side_pod(network, backup, "10.7.0.30", text)
    api.mount_secrets(writer, backup)
    writer.start(*command)
    for pod in pods:
        pod.mount_disk(pod.data)
        project(pod, "first", text)
        api.mount_secrets(pod, stateful)
        start(pod)
        if spec.get("podManagementPolicy") != "Parallel":
            await_ready(pod)
    pods[0].wiber("status --wait 1m")
    pods[0].wiber("pub lobby hello")
    assert_refuses_strangers(pods[0])
    gateways, _service = yaml.safe_load_all((CONFIG / "kubernetes-app.yaml").read_text())
    [gateway] = gateways["spec"]["template"]["spec"]["containers"]
    folder = next(mount["mountPath"] for mount in gateway["volumeMounts"] if mount["name"] == "secret")
    front = Machine(network, "gateway", "10.7.0.40")
    api.mount_secrets(front, gateways)
    check_gateway(front, gateway["command"], f"{folder}/app.secret", text)
    # Restart each pod with an empty volume and a new address. All pods but the first to restart reuse another pod's old
    # address.
    free = "10.7.0.20"
    for pod in reversed(pods):
        pod.stop()
        address, free = free, pod.address
        pod.move(address)
        for other in pods:
            other.ip("neighbour flush all")
        run("ip", "neighbour", "flush", "all")
        pod.mount_disk(pod.data)
        start(pod)
        await_ready(pod)
    name = service["metadata"]["name"]
    network.names[name] = [pods[1].address]
    login = "--tls-ca /etc/wiber-certs/ca.pem --user admin --password-file /etc/wiber-certs/user-admin.password"
    assert "hello" in pods[0].wiber(f"history lobby --addr {name} {login}")
    for pod in pods:
        project(pod, "second", text.replace("limits: {", "limits: { max_topics: 77,"))
    wait_for("the new limit", lambda: '"max":77}' in pods[0].wiber(f"status --wait 1m --json --addr {name} {login}"))

    place = command[command.index("--follow") + 1]
    pods[0].wiber("pub late precious")
    wait_for("the backup", partial(succeeds, writer, "wiber", "restore", place, "--topic", "late", "--as", "copy"))
    writer.stop()
    for pod in pods:
        pod.stop()
        pod.mount_disk(pod.data)
        del network.names[f"{pod.name}.{spec['serviceName']}"]
    job = yaml.safe_load((CONFIG / "kubernetes-restore.yaml").read_text())
    restorer, command = side_pod(network, job, "10.7.0.31", text)
    api.mount_secrets(restorer, job)
    volume = Path(place).parent.relative_to("/")
    run("mount", "--bind", writer.root / volume, restorer.root / volume)
    # Mount a node's volume without telling the restore command which node it belongs to.
    run("mount", "--bind", pods[2].data, restorer.data)
    run(*restorer.command(*command))
    for pod in pods:
        start(pod)
    pods[0].wiber("status --wait 1m")
    assert "precious" in pods[0].wiber("history late")


def await_health(container: Machine, service: dict[str, Any]) -> None:
    wait_for("a healthy container", partial(succeeds, container, *service["healthcheck"]["test"][1:]))


def compose(network: Network) -> None:
    file = yaml.safe_load((CONFIG / "compose.yaml").read_text())
    certs = file["services"].pop("certs")
    services = {Machine(network, service["hostname"], "10.7.0.9"): service for service in file["services"].values()}
    first, second, third = services
    maker = Machine(network, "certs", "10.7.0.8")
    maker.write("cluster.yaml", file["configs"]["cluster"]["content"])
    volume = certs["volumes"][0].split(":")[1].lstrip("/")
    maker.mount_disk(maker.root / volume)

    def mount_certs(container: Machine, service: dict[str, Any]) -> None:
        assert f"certs:/{volume}:ro" in service["volumes"]
        (container.root / volume).mkdir()
        run("mount", "--bind", "--read-only", maker.root / volume, container.root / volume)

    for container, service in services.items():
        mount_certs(container, service)
    for turn in [1, 2, 3]:
        run(*maker.command(*certs["command"]))
        if turn == 3:
            second.wiber("restore /var/lib/wiber/all.wiber --replace")
            for container in first, third:
                container.mount_disk(container.data)
        for at, (container, service) in enumerate(services.items()):
            container.write("cluster.yaml", file["configs"]["cluster"]["content"])
            container.move(f"10.7.0.{turn}{at}")
            network.names[container.name] = [container.address]
            container.start(*service["command"])
        for container, service in services.items():
            await_health(container, service)
        assert f"offset {turn}" in first.wiber("pub lobby hello")
        assert_refuses_strangers(first)
        second.wiber("status --wait 1m")
        if turn == 1:
            gateway = yaml.safe_load((CONFIG / "compose-app.yaml").read_text())["services"]["gateway"]
            secret = f"/run/secrets/{gateway['secrets'][0]}"
            front = Machine(network, "gateway", "10.7.0.40")
            mount_certs(front, gateway)
            check_gateway(front, gateway["command"], secret, file["configs"]["cluster"]["content"])
        second.wiber("backup /var/lib/wiber/all.wiber")
        for at, (container, service) in enumerate(services.items()):
            if at == 1:
                # Check that this container is still healthy after the first container has stopped.
                await_health(container, service)
            container.stop()
            del network.names[container.name]
