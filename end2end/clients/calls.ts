// Calls the gateway through the types of openapi-typescript. The argument is the gateway's URL.
import assert from 'node:assert/strict';
import createClient from 'openapi-fetch';
import type { paths } from './wiber.js';

const wiber = createClient<paths>({ baseUrl: process.argv[2] });
const topic = 'orders/eu';

await wiber.POST('/api/topics/{topic}/records', {
  params: { path: { topic }, query: { key: 'tea' } },
  headers: { 'wiber-header-kind': 'raw' },
  body: '',
  bodySerializer: () => new Uint8Array([255, 0]),
});
await wiber.POST('/api/fn/publish_record', { body: { topic, text: 'hello', headers: { Kind: 'text' } } });

const page = await wiber.GET('/api/topics/{topic}/records', { params: { path: { topic }, query: { from: 1 } } });
assert.deepEqual(
  page.data?.records.map((record) => [record.data ?? record.text, record.headers]),
  [
    ['/wA=', { kind: 'raw' }],
    ['hello', { Kind: 'text' }],
  ],
);

const missing = await wiber.POST('/api/fn/read_value', { body: { topic, key: 'coffee' } });
assert.equal(missing.error?.code, 'no_value');
assert.equal((await wiber.POST('/api/fn/purge_topic', { body: { topic } })).data?.removed, 2);
assert.equal((await wiber.POST('/api/fn/list_nodes')).data?.length, 3);
