"""Backups in a bucket that throttles, locks files and lets credentials expire."""

import json
from datetime import UTC, datetime, timedelta
from html import escape

from backups import follow
from fresh import await_restorable, bases, with_journal
from s3 import DENIED, PLACE, S3, SLOW_DOWN, Refusal, Request
from servers import Lab, until


def every_request_is_retried_at_a_virtual_host(lab: Lab, _: float) -> None:
    cluster, s3 = with_journal(lab), S3(lab, page=2)
    lab.variables |= {"AWS_ENDPOINT_URL": f"http://localhost:{s3.server_port}", "AWS_S3_ADDRESSING_STYLE": "virtual"}
    for place, reason in ("s3://backups//wiber", "doubled slash"), ("s3://backups/a/../wiber", "`..`"):
        code, said = cluster.run("backup", "--follow", place)
        assert code and reason in said and not s3.files, said
    refused: set[object] = set()

    def every_other_time(request: Request) -> Refusal:
        same = request.method, request.key, request.query.get("continuation-token")
        refused.symmetric_difference_update({same})
        return (SLOW_DOWN, (429, ""), (400, "Throttling"))[len(s3.seen) % 3] if same in refused else None

    s3.rule = every_other_time
    follower = cluster.spawn("backup", "--follow", PLACE)
    until("a base", lambda: bases(follower))
    cluster.ok("pub", "journal", "one")
    await_restorable(cluster, PLACE)
    assert {request.host for request in s3.seen} == {f"backups.localhost:{s3.server_port}"}
    s3.assert_no_key_is_written_twice_a_second()


class OtherS3(S3):
    """An S3 server that supports only version 1 of listings, uses another XML namespace, and also lists a folder."""

    def listing(self, query: dict[str, str]) -> str:
        files = self.files | {query["prefix"]: b""}
        keys = [key for key in sorted(files) if key > query.get("marker", "")]
        items = [f"<Contents><Key>{escape(key)}</Key><Size>{len(files[key])}</Size><Owner/></Contents>" for key in keys]
        page = f"<IsTruncated>{len(keys) > 2}</IsTruncated>{''.join(items[:2])}"
        return f"<ListBucketResult xmlns='http://doc.s3.amazonaws.com/2006-03-01'>{page}</ListBucketResult>"


def another_kind_of_listing_is_read(lab: Lab, _: float) -> None:
    cluster, place = with_journal(lab), f"{PLACE} a+b&c"
    OtherS3(lab)
    follow(cluster, place)
    cluster.ok("pub", "journal", "one")
    await_restorable(cluster, place)


def a_locked_file_holds_up_nothing(lab: Lab, _: float) -> None:
    cluster, s3 = with_journal(lab), S3(lab)
    follower = follow(cluster, PLACE, "--keep", "1s")
    follower.kill()
    part, parts = s3.keys("/base/")[:2]
    leftover = part.split("/base/")[0] + "/base/1-1/000001"
    s3.files[leftover] = b"x"
    s3.rule = lambda request: DENIED if request.method == "DELETE" and request.key in (leftover, parts) else None
    follower.start()
    cluster.ok("pub", "journal", "one")
    cluster.ok("clean")
    until("the deletion of other files", lambda: part not in s3.files)
    assert "cannot delete" in follower.log.read_text()
    s3.rule = lambda _: None
    until("the deletion of the unlocked files", lambda: not {leftover, parts} & set(s3.files), 180)

    def lose_an_answer(request: Request) -> Refusal:
        if request.method != "PUT" or "/log/" not in request.key or lost:
            return None
        s3.files[request.key] = b"stored in spite of the error"
        lost.append(request.key)
        return DENIED

    lost: list[str] = []
    s3.rule = lose_an_answer
    until("the deletion of a failed upload", lambda: cluster.ok("pub", "journal", "x") and set(lost) - set(s3.files))
    # Restart the backup with the default --keep, so that no file expires during the restore.
    follower.kill()
    follow(cluster, PLACE)
    await_restorable(cluster, PLACE)


def expiring_credentials_are_read_again(lab: Lab, _: float) -> None:
    cluster, s3 = with_journal(lab), S3(lab)
    config, keys, output = lab.folder / "config", lab.folder / "credentials", lab.folder / "the output"
    lab.variables |= {"AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": "", "AWS_PROFILE": "own"}
    lab.variables |= {"AWS_CONFIG_FILE": str(config), "AWS_SHARED_CREDENTIALS_FILE": str(keys)}
    config.write_text(f'[profile own]\ncredential_process = cat "{output}"\n')
    expired: set[str] = set()
    s3.rule = lambda request: (400, "ExpiredToken") if request.query["X-Amz-Security-Token"] in expired else None

    def issue(token: str, seconds: int) -> None:
        end = (datetime.now(UTC) + timedelta(seconds=seconds)).isoformat()
        fixed = {"Version": 1, "AccessKeyId": "a", "SecretAccessKey": "b"}
        output.write_text(json.dumps(fixed | {"SessionToken": token, "Expiration": end}))

    def await_use(token: str) -> None:
        until(token, lambda: cluster.ok("pub", "journal", "x") and s3.seen[-1].query["X-Amz-Security-Token"] == token)

    code, said = cluster.run("backup", "--follow", PLACE)
    assert code == 2 and "credential_process" in said, said
    issue("first", 2)
    follow(cluster, PLACE)
    issue("before the expiry", 3600)
    await_use("before the expiry")
    keys.write_text("[own]\naws_access_key_id = a\naws_secret_access_key = b\naws_session_token = after a refusal\n")
    expired.add("before the expiry")
    await_use("after a refusal")
    await_restorable(cluster, PLACE)
