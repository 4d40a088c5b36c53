// The backend: the page's files, three routes and one task.

import express from "express";
import { Worker } from "wiber";
import { check } from "./check.ts";
import { groups } from "./groups.ts";
import { message, queue } from "./task.ts";
import { token } from "./token.ts";

const port = Number(process.env.PORT ?? 3000);

const server = express()
  .set("env", "production") // keeps the stack of an error out of the response
  .post("/token", token)
  .post("/groups", express.json(), groups)
  .post("/check", express.raw({ type: "*/*", limit: "1mb" }), check)
  .use(express.static(`${import.meta.dirname}/../dist`))
  .listen(port, "127.0.0.1", (error) => {
    if (error) throw error;
    console.log(
      `\nOpen these side by side:\n  http://127.0.0.1:${port}/?user=ada\n  http://127.0.0.1:${port}/?user=bob\n`,
    );
  });

new Worker(queue, [message], { concurrency: 16, graceMs: 5000 });
// The worker stops by itself. A connection on which no request has come yet would keep the server open.
process.once("SIGTERM", () => server.close().closeAllConnections());
