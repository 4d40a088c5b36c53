// Runs the tests of `frontend/tests/wasm.rs`: `node run.mjs FILE.wasm`.
//
// The runner of wasm-bindgen takes minutes to build where it cannot be downloaded. These tests pass only numbers to and
// from JavaScript, so the wasm file runs as the compiler wrote it.
import { readFileSync } from 'node:fs';

const file = process.argv[2];
if (!file) throw new Error('usage: node run.mjs FILE.wasm');
const module = new WebAssembly.Module(readFileSync(file));

/** @type {number[]} */
const printed = [];
/** @type {Record<string, WebAssembly.ModuleImports>} */
const imports = {};
for (const { module: from, name } of WebAssembly.Module.imports(module)) {
  const missing = () => {
    throw new Error(`the test called ${name}, which this runner lacks`);
  };
  (imports[from] ??= {})[name] = name.includes('print_byte') ? (/** @type {number} */ byte) => printed.push(byte) : missing;
}

const tests = WebAssembly.Module.exports(module).filter(({ name }) => name.startsWith('test_'));
let failed = 0;
for (const { name } of tests) {
  try {
    // A panic leaves the memory in an unknown state, so each test gets a new instance.
    /** @type {() => void} */ (new WebAssembly.Instance(module, imports).exports[name])();
    console.log(`${name} ... ok`);
  } catch (error) {
    failed++;
    console.log(`${name} ... FAILED\n${Buffer.from(printed.splice(0))}\n${error}`);
  }
}
console.log(`wasm: ${tests.length - failed} passed, ${failed} failed`);
process.exitCode = tests.length > 0 && failed === 0 ? 0 : 1;
