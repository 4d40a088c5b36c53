// The backend: the page's files, three routes and three workers. Any number of copies can run.

import express from "express";
import { type MessageJob, Queue, Worker } from "wiber";
import { answer } from "./assistant.ts";
import { check } from "./check.ts";
import "./dispatch.ts";
import { groups } from "./groups.ts";
import { mail } from "./mail.ts";
import { token } from "./token.ts";

const port = Number(process.env.PORT ?? 3000);

export const app = express()
  .set("env", "production") // keeps the stack of an error out of the response
  .post("/token", token)
  .post("/groups", express.json(), groups)
  .post("/check", express.raw({ type: "*/*", limit: "1mb" }), check)
  .use(express.static(`${import.meta.dirname}/../dist`));

const server = app.listen(port, "127.0.0.1", (error) => {
  if (error) throw error;
  console.log(
    `\nOpen these side by side:\n  http://127.0.0.1:${port}/?user=ada\n  http://127.0.0.1:${port}/?user=bob\n`,
  );
});

new Worker(new Queue<MessageJob>("mail"), mail, { concurrency: 16, graceMs: 5000 });
new Worker(new Queue<MessageJob>("assistant"), answer, { concurrency: 16, graceMs: 5000 });
// The workers stop by themselves. A connection on which no request has come yet would keep the server open.
process.once("SIGTERM", () => server.close().closeAllConnections());
