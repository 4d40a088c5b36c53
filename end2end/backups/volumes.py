"""A restore where each node has a data root of its own."""

import shutil
from subprocess import Popen

from servers import Cluster, Lab, until


def a_restore_works_on_any_volume(lab: Lab, _: float) -> None:
    cluster, file = Cluster(lab, 3), lab.folder / "file"
    volumes = [lab.folder / f"volume{at}" for at in range(3)]

    def start(at: int, *options: str) -> Popen[bytes]:
        return cluster.start_node(at, *options, root=volumes[at])

    def wipe(*which: int) -> None:
        cluster.nodes.kill()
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

    wipe(2)
    for at in 1, 2:
        code, said = cluster.run("restore", file, "--replace", "--data-root", volumes[at] / f"n{at}")
        assert code and "the data folder of" in said and not volumes[2].exists(), said
    cluster.ok("restore", file, "--id", "n2", "--data-root", volumes[2] / "n2")
    log = cluster.nodes.log(2)
    assert start(2).wait(60) == 2 and "too deep" in log.read_text()

    # Restore n2 from the backup while n0 keeps its old data. The nodes cannot choose between the two, so the log must
    # tell the operator how to resolve the conflict.
    wipe(2)
    cluster.ok("restore", file, "--data-root", volumes[2])
    start(0)
    start(2)
    until("the way out", lambda: "--replace --id n2" in log.read_text().partition("runs with other data")[2])

    wipe(0, 2)
    assert str(volumes[1] / "n1") + "," in cluster.ok("restore", file, "--replace", "--data-root", volumes[1])
    assert conversations(0, 2, 1) == before

    wipe(0, 1, 2)
    cluster.ok("restore", file, "--data-root", volumes[2])
    assert start(2, "--rebuild", "--prepare").wait(60) == 0
    start(2, "--rebuild")
    assert conversations(1, 0) == before

    # Two nodes share a volume, and n0 has its own. The first pass restores only the shared volume, the second both.
    wipe(0, 1, 2)
    volumes[1] = volumes[2]
    for restored in volumes[1:2], volumes[:2]:
        for volume in restored:
            cluster.ok("restore", file, "--data-root", volume)
        assert conversations(1, 2, 0) == before and not (volumes[1] / "n0").exists()
        wipe(0, 1)

    # Restore with a cluster.yaml that has other node names, as the one in the container image has.
    (other := lab.folder / "other.yaml").write_text(cluster.config.read_text().replace('"n0"', '"other"'))
    lab.ok("restore", file, "--config", other, "--data-root", volumes[2])
    assert start(2).wait(60) == 2 and "--id n2" in log.read_text()
