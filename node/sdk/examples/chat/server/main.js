// The backend: the page's files, two routes and one task. No message passes through it.

import { fileURLToPath } from "node:url";
import express from "express";
import { Worker } from "wiber";
import { groups } from "./groups.js";
import { message, queue } from "./task.js";
import { token } from "./token.js";

const port = Number(process.env.PORT ?? 3000);
const folder = (/** @type {string} */ base) => express.static(fileURLToPath(new URL(".", base)));

const server = express()
  .set("env", "production") // keeps the stack of an error out of the response
  .post("/token", token)
  .post("/groups", express.json(), groups)
  .use("/centrifuge", folder(import.meta.resolve("centrifuge")))
  .use(folder(import.meta.resolve("../public/index.html")))
  .listen(port, "127.0.0.1", (error) => {
    if (error) throw error;
    console.log(
      `\nOpen these side by side:\n  http://127.0.0.1:${port}/?user=ada\n  http://127.0.0.1:${port}/?user=bob\n`,
    );
  });

new Worker(queue, [message], { concurrency: 16, graceMs: 5000 });
process.once("SIGTERM", () => server.close()); // the worker stops by itself
