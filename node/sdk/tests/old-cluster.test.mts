/** Tests that the library uses no cluster below log format 8. `test_old_cluster.py` tests the same for Python. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import { createInterface } from "node:readline";
import { type TestContext, test } from "node:test";
import { Client } from "wiber";

const ANSWERS: Record<string, string> = { NODES: "OK nodes c", CONNECTION: "OK named true", READ: "OK read" };

/**
 * Returns the address of a node that answers `FORMAT` with each of `formats` in turn, and then with the last one
 * again. It adds each verb that it gets to `verbs`.
 */
async function fakeNode(t: TestContext, formats: string[], verbs = new Set<string>()): Promise<string> {
  const server = createServer((socket) => {
    createInterface(socket.unref())
      .on("error", () => socket.destroy())
      .on("line", (command) => {
        const [verb = ""] = command.split(" ");
        verbs.add(verb);
        socket.write(`${verb === "FORMAT" ? formats[0] : (ANSWERS[verb] ?? "ERR unknown")}\n`);
        if (verb === "FORMAT" && formats.length > 1) formats.shift();
      });
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => void server.close());
  return `127.0.0.1:${(server.address() as AddressInfo).port}`;
}

test("a cluster is used only once it has format 8", async (t) => {
  for (const [answer, found] of Object.entries({ "OK format 7": "7", "ERR unknown": "4 or older" })) {
    const verbs = new Set<string>();
    const client = new Client({ addresses: await fakeNode(t, [answer], verbs), timeoutMs: 100 });
    const problem = `the cluster has log format ${found}, but this program needs format 8: upgrade the nodes$`;
    const error = { name: "Unavailable", message: new RegExp(problem) };
    await assert.rejects(client.publish("t", "x"), error);
    await assert.rejects(client.subscribe("t"), error);
    assert.deepEqual([...verbs], ["NODES", "FORMAT"]);
  }
  const client = new Client(await fakeNode(t, ["OK format 1", "OK format 1", "OK format 8"]));
  assert.deepEqual(await client.read("t"), []);
});
