/**
 * Fails a test if one of Wiber's programs has panicked during it. `./dev` loads this module into each file of tests.
 *
 * The programs append each panic as a line to the file in `WIBER_PANIC_FILE`. Each file of tests has its own.
 */

import assert from "node:assert/strict";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { afterEach } from "node:test";

const folder = mkdtempSync(`${tmpdir()}/wiber-panics.`);
const file = `${folder}/programs`;
writeFileSync(file, "");
process.env.WIBER_PANIC_FILE = file;
let checkedLines = 0;

/** A test adds a part of the message of each panic that it provokes. */
export const expectedPanics: string[] = [];

/** Describes the unexpected panics since the last call. */
function newPanics(): string {
  const lines = readFileSync(file, "utf8").split("\n").slice(checkedLines, -1);
  checkedLines += lines.length;
  const expected = expectedPanics.splice(0);
  const unexpected = lines.filter((line) => !expected.some((part) => line.includes(part)));
  return unexpected.map((line) => `unexpected panic: ${line}\n`).join("");
}

afterEach(() => {
  const panics = newPanics();
  assert(!panics, panics);
});

// A cluster can outlive the last test. Its panics then fail the file.
process.on("exit", () => {
  const panics = newPanics();
  rmSync(folder, { recursive: true });
  if (!panics) return;
  process.stderr.write(panics);
  process.exitCode = 1;
});
