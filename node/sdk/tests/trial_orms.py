"""Checks the types of the recipes in docs/jobs/outbox.md, and runs them with the real ORMs: `./dev frameworks`."""

import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from nodes import PATIENCE, ROOT, SDK
from postgres import Postgres, running_postgres, sql

#: The code that opens `db`, and the function that runs a transaction.
ORMS = {
    "Prisma": (
        """import { PrismaPg } from "@prisma/adapter-pg";
        import { type Prisma, PrismaClient } from "./client/index.js";
        const db = new PrismaClient({ adapter: new PrismaPg({ connectionString }), transactionOptions: { maxWait: 60_000, timeout: 60_000 } });""",
        "db.$transaction",
    ),
    "Drizzle": (
        """import { sql } from "drizzle-orm";
        import { drizzle, type NodePgDatabase } from "drizzle-orm/node-postgres";
        const db = drizzle(connectionString);""",
        "db.transaction",
    ),
    "Kysely": (
        """import pg from "pg";
        import { CamelCasePlugin, CompiledQuery, Kysely, PostgresDialect } from "kysely";
        const dialect = new PostgresDialect({ pool: new pg.Pool({ connectionString }) });
        const db = new Kysely<{ orders: { id: number } }>({ dialect, plugins: [new CamelCasePlugin()] });""",
        "db.transaction().execute",
    ),
    "TypeORM": (
        """import { DataSource, type EntityManager } from "typeorm";
        const db = await new DataSource({ type: "postgres", extra: { connectionString } }).initialize();""",
        "db.transaction",
    ),
}
PROGRAM = """
import assert from "node:assert/strict";
import { Queue, Worker } from "wiber";
import { adapter, createTable, Relay, resume, status } from "wiber/outbox";

const connectionString = String(process.argv[2]);
%s
const adapt = %s;
const queue = new Queue(String(process.env.QUEUE));
const data = ["grüß $1 ?", Buffer.from([0, 255]), { order: 7 }];
const order = (fails: boolean) => %s(async (tx) => {
  const jobs = await queue.enqueueMany(data, { tx: adapt(tx), delayMs: 1 });
  if (fails) throw new Error("undone");
  return jobs;
});
await createTable(adapt(db));
await assert.rejects(order(true), /undone/);
const jobs = await order(false);
assert.equal((await status(adapt(db))).waiting, 3);

const relay = new Relay(adapt(db), { keepMs: 600_000 });
new Worker(queue, (job) => job.data);
assert.deepEqual(await Promise.all(jobs.map((job) => job.result())), data);
await relay.stop();
await adapt(db).query("update wiber_outbox_state set cluster = 'lost'", []);
assert.equal(await resume(adapt(db), new Date(0)), 3);
process.exit();
"""
PRISMA_SCHEMA = """
generator client {
  provider = "prisma-client-js"
  output   = "client"
}
datasource db {
  provider = "postgresql"
}
"""


@pytest.fixture(scope="module")
def postgres() -> Iterator[Postgres]:
    with running_postgres("--fsync=off") as postgres:
        yield postgres


@pytest.mark.parametrize("orm", ORMS)
def test_a_job_exists_exactly_if_its_transaction_commits(orm: str, postgres: Postgres, new_queue: str) -> None:
    # Build below this folder, because the program finds its packages only there.
    folder = SDK / "frameworks/build" / orm
    folder.mkdir(parents=True, exist_ok=True)

    def run(*command: str | Path, **variables: str) -> None:
        subprocess.run(command, cwd=folder, env=os.environ | variables, check=True, timeout=3 * PATIENCE)

    [recipe] = re.findall(rf"^\| {orm} \| `(.*)` \|$", (ROOT / "docs/jobs/outbox.md").read_text(), re.MULTILINE)
    opening, transaction = ORMS[orm]
    (folder / "app.mts").write_text(PROGRAM % (opening, recipe, transaction))
    if orm == "Prisma":
        (folder / "schema.prisma").write_text(PRISMA_SCHEMA)
        # Keep Prisma offline. It would look for updates and download its migration engine, which `generate` does not
        # need.
        offline = {"CHECKPOINT_DISABLE": "1", "PRISMA_SCHEMA_ENGINE_BINARY": str(shutil.which("false"))}
        run(SDK / "frameworks/node_modules/.bin/prisma", "generate", **offline)
    options = "--ignoreConfig --strict --skipLibCheck --module nodenext --target es2022 --types node"
    run(SDK / "node_modules/.bin/tsc", *options.split(), "app.mts")
    sql(postgres.url(), f"create database {new_queue}")
    run("node", "app.mjs", postgres.url().replace("/postgres?", f"/{new_queue}?"))
