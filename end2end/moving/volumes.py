"""A restore where each node has a data root of its own."""

import shutil

from servers import Cluster, Lab, Process, until


def a_restore_works_on_any_volume(lab: Lab, _: float) -> None:
    cluster, file = Cluster(lab, 3), lab.folder / "file"
    volumes = [lab.folder / f"volume{at}" for at in range(3)]

    def start(at: int) -> Process:
        own = ["--id", f"n{at}", "--config", cluster.config, "--data-root", volumes[at]]
        cluster.nodes.append(lab.start(f"n{at}", lab.programs / "wiber-node", *own))
        return cluster.nodes[-1]

    def wipe(*which: int) -> None:
        while cluster.nodes:
            cluster.nodes.pop().kill()
        for at in which:
            shutil.rmtree(volumes[at])

    def conversations(*order: int) -> str:
        for at in order:
            start(at)
        cluster.ok("status", "--wait", "1m")
        return cluster.ok("dm", "list", "bob", "--json")

    conversations(0, 1, 2)
    cluster.ok("dm", "send", "ada", "bob", "read")
    cluster.ok("dm", "read", "bob", "ada")
    cluster.ok("dm", "send", "ada", "bob", "unread")
    before = conversations()
    assert '"unread":1' in before, before
    cluster.ok("backup", file)

    wipe(0, 2)
    assert str(volumes[1] / "n1") + "," in cluster.ok("restore", file, "--replace", "--data-root", volumes[1])
    assert conversations(0, 2, 1) == before

    wipe(0, 1, 2)
    cluster.ok("restore", file, "--data-root", volumes[2])
    log = start(2).log
    until("the wait", lambda: "waiting for n0 to start" in log.read_text())
    assert conversations(1, 0) == before

    # The image has a cluster.yaml of its own, with other names.
    wipe(0, 1, 2)
    (other := lab.folder / "other.yaml").write_text(cluster.config.read_text().replace('"n0"', '"other"'))
    lab.ok("restore", file, "--config", other, "--data-root", volumes[2])
    assert start(2).running.wait(60) == 2 and "--id n2" in log.read_text()
