// Signs a token for the app port, as an application's backend does.
import { createHmac } from 'node:crypto';

export interface Cap {
  channels: string[];
  match?: 'wildcard';
  allow: string[];
}

export function userToken(secret: string, user: string, caps: Cap[], calls?: string[]): string {
  const iat = Math.floor(Date.now() / 1_000);
  const parts = [
    { alg: 'HS256', typ: 'JWT' },
    { sub: user, iat, exp: iat + 3_600, caps, calls },
  ];
  const signed = parts.map((part) => Buffer.from(JSON.stringify(part)).toString('base64url')).join('.');
  return `${signed}.${createHmac('sha256', secret).update(signed).digest('base64url')}`;
}
