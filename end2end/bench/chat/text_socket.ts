// A minimal WebSocket client (RFC 6455) for unfragmented ASCII texts. The users share their processors with the
// servers, so this client avoids the streams, masking and validation of a complete one.
import net from 'node:net';

const TEXT = 0x81;
const CLOSE = 0x88;
const MASKED = 0x80;
/** These values of the length byte announce a length of two and of eight bytes. */
const [LENGTH_16, LENGTH_64] = [126, 127];
const HEAD_END = '\r\n\r\n';

/** All sockets read into this buffer. */
const buffer = Buffer.alloc(256 * 1_024);

export interface Listener {
  opened(): void;
  received(text: string): void;
}

/** Ends the process with an uncaught error if the server closes the connection. */
export class TextSocket {
  readonly #socket: net.Socket;
  #state: 'opening' | 'open' | 'closed' = 'opening';
  #incomplete: Buffer | undefined;

  constructor(
    port: number,
    path: string,
    private readonly listener: Listener,
  ) {
    const callback = (length: number) => {
      this.#take(buffer.subarray(0, length));
      return true;
    };
    this.#socket = net.connect({ host: '127.0.0.1', port, noDelay: true, onread: { buffer, callback } });
    this.#socket.on('close', () => {
      if (this.#state !== 'closed') throw new Error('the server has closed a connection');
    });
    const head = [
      `GET ${path} HTTP/1.1`,
      `Host: 127.0.0.1:${port}`,
      'Connection: Upgrade',
      'Upgrade: websocket',
      'Sec-WebSocket-Version: 13',
      'Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==',
    ];
    this.#socket.write(head.join('\r\n') + HEAD_END);
  }

  /** Sends less than 64 KiB. The mask is zero, so it leaves the text unchanged. */
  send(text: string): void {
    const { length } = text;
    const size = length < LENGTH_16 ? [MASKED | length] : [MASKED | LENGTH_16, length >> 8, length & 0xff];
    this.#socket.write(String.fromCharCode(TEXT, ...size, 0, 0, 0, 0) + text, 'latin1');
  }

  close(): void {
    this.#state = 'closed';
    this.#socket.destroy();
  }

  #take(chunk: Buffer): void {
    const bytes = this.#incomplete ? Buffer.concat([this.#incomplete, chunk]) : chunk;
    let at = this.#state === 'opening' ? this.#takeHead(bytes) : 0;
    while (this.#state === 'open' && at + 2 <= bytes.length) {
      let length = bytes[at + 1]!;
      const from = at + (length === LENGTH_64 ? 10 : length === LENGTH_16 ? 4 : 2);
      if (from > bytes.length) break;
      if (length === LENGTH_64) length = bytes.readUInt32BE(at + 6);
      else if (length === LENGTH_16) length = bytes.readUInt16BE(at + 2);
      if (from + length > bytes.length) break;
      if (bytes[at] === TEXT) this.listener.received(bytes.toString('latin1', from, from + length));
      if (bytes[at] === CLOSE && length > 0)
        throw new Error(`the server has closed a socket with ${bytes.readUInt16BE(from)}`);
      at = from + length;
    }
    this.#incomplete = at < bytes.length ? Buffer.from(bytes.subarray(at)) : undefined;
  }

  /** Returns the length of the HTTP answer, or 0 if it is incomplete. */
  #takeHead(bytes: Buffer): number {
    const end = bytes.indexOf(HEAD_END);
    if (end < 0) return 0;
    if (bytes.indexOf('HTTP/1.1 101') !== 0) throw new Error(`the server has refused a socket: ${bytes}`);
    this.#state = 'open';
    this.listener.opened();
    return end + HEAD_END.length;
  }
}
