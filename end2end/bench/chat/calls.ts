// The calls and pushes that both Wiber and the rival offer. docs/reference/app-port.md describes them.

export interface Publication {
  data: string;
  offset: number;
  info: { user: string };
  tags: { id: string; time: string | number };
}

export interface News {
  type: 'message' | 'read';
  channel: string;
  offset: number;
  user: string;
}

export interface Listed {
  channel: string;
  with: string;
  offset: number;
  read: number;
  read_by_other: number;
  unread: number;
  last: { offset: number; user: string; text: string; time: string | number };
}

interface Calls {
  send(asked: { channel: string; id: string; data: string; seen?: number }): { offset: number; duplicate: boolean };
  read(asked: { channel: string; offset: number }): { read: number };
  history(asked: { channel: string; limit: number }): { publications: Publication[] };
  conversations(asked: { limit: number }): { conversations: Listed[] };
  subscribe(asked: { channel: string }): object;
}

export type Method = keyof Calls;
export type Arguments<M extends Method> = Parameters<Calls[M]>[0];
export type Answer<M extends Method> = ReturnType<Calls[M]>;
