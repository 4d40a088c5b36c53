// `node rival.js PORT POSTGRES-PORT SECRET`: the chat that a developer would build instead of using Wiber, on Socket.IO
// and PostgreSQL. Each call is one prepared statement.
import { createHmac, timingSafeEqual } from 'node:crypto';
import { createServer } from 'node:http';
import pg from 'pg';
import { Server, type Socket } from 'socket.io';
import type { Answer, Arguments, Listed, Method, News, Publication } from './calls.ts';

const SCHEMA = `
  CREATE TABLE conversations (
    name text PRIMARY KEY, key serial, a text, b text, seq int, read_a int, read_b int, at timestamptz DEFAULT now()
  ) WITH (fillfactor = 70);
  CREATE INDEX ON conversations (a);
  CREATE INDEX ON conversations (b);
  CREATE TABLE messages (
    conversation int, seq int, at bigint, sender text, id text, body text,
    PRIMARY KEY (conversation, seq), UNIQUE (id, sender, conversation)
  );
  CREATE TABLE markers (room text, name text, read int, PRIMARY KEY (room, name)) WITH (fillfactor = 70);
  CREATE TABLE removed (name text PRIMARY KEY, at int)`;

const STATEMENTS = {
  send: `
    WITH c AS (
      INSERT INTO conversations AS c (name, a, b, seq, read_a, read_b)
      VALUES ($1, $2::text, $3::text, 1, ($2 = $4::text)::int, ($3 = $4)::int)
      ON CONFLICT (name) DO UPDATE SET seq = c.seq + 1, at = now(),
        read_a = CASE WHEN c.a = $4 THEN c.seq + 1 ELSE c.read_a END,
        read_b = CASE WHEN c.b = $4 THEN c.seq + 1 ELSE c.read_b END
      RETURNING key, seq
    )
    INSERT INTO messages SELECT key, seq, $7, $4, $5, $6 FROM c RETURNING seq`,
  known: `
    SELECT m.seq FROM messages m JOIN conversations c ON key = conversation
    WHERE name = $1 AND sender = $2 AND id = $3`,
  read_a: 'UPDATE conversations SET read_a = greatest(read_a, least(seq, $2)) WHERE name = $1 RETURNING read_a AS read',
  read_b: 'UPDATE conversations SET read_b = greatest(read_b, least(seq, $2)) WHERE name = $1 RETURNING read_b AS read',
  read_room: `
    INSERT INTO markers AS m VALUES ($1, $3, $2)
    ON CONFLICT (room, name) DO UPDATE SET read = greatest(m.read, $2) RETURNING read`,
  list: `
    SELECT name, a, b, c.seq, read_a, read_b, m.*
    FROM (SELECT * FROM conversations WHERE a = $1 OR b = $1 ORDER BY at DESC LIMIT $2) c,
    LATERAL (SELECT sender, left(body, 200) AS body, at FROM messages WHERE conversation = key AND seq = c.seq LIMIT 1) m
    ORDER BY c.at DESC`,
  history: `
    SELECT seq, at, sender, id, body FROM messages
    WHERE conversation = (SELECT key FROM conversations WHERE name = $1) ORDER BY seq DESC LIMIT $2`,
  removed: 'SELECT 1 FROM removed WHERE name = $1 AND at >= $2',
};
const UNIQUE_VIOLATION = '23505';

interface Message {
  seq: number;
  at: string | number;
  sender: string;
  id: string;
  body: string;
}

interface Conversation extends Omit<Message, 'id'> {
  name: string;
  a: string;
  b: string;
  read_a: number;
  read_b: number;
}

/** The rows that each statement returns. */
interface Rows {
  send: [{ seq: number }];
  known: [{ seq: number }];
  read_a: [{ read: number }];
  read_b: [{ read: number }];
  read_room: [{ read: number }];
  list: Conversation[];
  history: Message[];
  removed: object[];
}

const [port, postgresPort, secret] = process.argv.slice(2) as [string, string, string];
const pool = new pg.Pool({
  host: '127.0.0.1',
  port: Number(postgresPort),
  user: 'postgres',
  max: 16,
  idleTimeoutMillis: 0,
  // Each statement is planned only once. The tables are still empty then, so the planner would choose scans.
  options: '-c plan_cache_mode=force_generic_plan -c enable_seqscan=off',
});
const web = createServer((_, answer) => answer.end());
const io = new Server(web, { transports: ['websocket'], serveClient: false });

async function run<Name extends keyof Rows>(name: Name, ...values: unknown[]): Promise<Rows[Name]> {
  return (await pool.query({ name, text: STATEMENTS[name], values })).rows as Rows[Name];
}

function publication({ body, seq, sender, id, at }: Message): Publication {
  return { data: body, offset: seq, info: { user: sender }, tags: { id, time: at } };
}

function listed(user: string, { name, a, b, seq, read_a, read_b, sender, body, at }: Conversation): Listed {
  const [other, read, read_by_other] = a === user ? [b, read_a, read_b] : [a, read_b, read_a];
  const last = { offset: seq, user: sender, text: body, time: at };
  return { channel: name, with: other, offset: seq, read, read_by_other, unread: seq - read, last };
}

/** Checks the socket's token, and that its user has not been removed. */
async function admit(socket: Socket): Promise<void> {
  const [head, body, signature]: [string, string, string] = socket.handshake.auth.token.split('.');
  const claims: { sub: string; iat: number; exp: number } = JSON.parse(Buffer.from(body, 'base64url').toString());
  const expected = createHmac('sha256', secret).update(`${head}.${body}`).digest();
  const isValid = timingSafeEqual(Buffer.from(signature, 'base64url'), expected) && claims.exp * 1_000 > Date.now();
  if (!isValid || (await run('removed', claims.sub, claims.iat)).length > 0) throw new Error('denied');
  socket.data.user = claims.sub;
}

/** Throws unless the user may use the channel. Returns a conversation's two people, and nobody for other channels. */
function authorise(user: string, channel: string): string[] {
  const people = channel.split(':').slice(1);
  if (people.includes(user) || channel === `#${user}` || channel.startsWith('room.')) return people;
  throw new Error('denied');
}

function announce([a, b]: string[], news: News): void {
  io.to(a ? [`#${a}`, `#${b}`] : news.channel).emit('news', news);
}

function serve(socket: Socket): void {
  const user: string = socket.data.user;
  function on<M extends Method>(method: M, handle: (asked: Arguments<M>) => Promise<Answer<M>>): void {
    socket.on<string>(method, (asked: Arguments<M>, answer: (result: object) => void) => {
      handle(asked).then(answer, ({ message }: Error) => answer({ error: { message } }));
    });
  }
  on('subscribe', async ({ channel }) => {
    authorise(user, channel);
    socket.join(channel);
    return {};
  });
  on('send', async ({ channel, id, data }) => {
    const people = authorise(user, channel);
    const at = Date.now();
    try {
      const [{ seq }] = await run('send', channel, people[0], people[1], user, id, data, at);
      io.to(channel).emit('pub', publication({ body: data, seq, sender: user, id, at }), channel);
      announce(people, { type: 'message', channel, offset: seq, user });
      return { offset: seq, duplicate: false };
    } catch (error) {
      if (!(error instanceof pg.DatabaseError && error.code === UNIQUE_VIOLATION)) throw error;
      const [{ seq }] = await run('known', channel, user, id);
      return { offset: seq, duplicate: true };
    }
  });
  on('read', async ({ channel, offset }) => {
    const people = authorise(user, channel);
    const [marker] =
      people.length > 0
        ? await run(user === people[0] ? 'read_a' : 'read_b', channel, offset)
        : await run('read_room', channel, offset, user);
    announce(people, { type: 'read', channel, offset: marker.read, user });
    return marker;
  });
  on('history', async ({ channel, limit }) => {
    authorise(user, channel);
    return { publications: (await run('history', channel, limit)).reverse().map(publication) };
  });
  on('conversations', async ({ limit }) => ({
    conversations: (await run('list', user, limit)).map((row) => listed(user, row)),
  }));
}

await pool.query(SCHEMA);
io.use((socket, next) => admit(socket).then(() => next(), next));
io.on('connection', serve);
web.listen({ port: Number(port), host: '127.0.0.1', backlog: 4_096 });
