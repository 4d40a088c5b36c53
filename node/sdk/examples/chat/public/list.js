// The user's conversations and rooms. The page loads them once for each connection, and news keeps them current.

/** @import { News, Row } from "./types.js" */
import { call, client, me, report } from "./connection.js";

class List extends EventTarget {
  /** @type {Map<string, Row>} */
  rows = new Map();
  isLoaded = false;
  /**
   * The rows that news has brought since the newest load began. They are newer than that load's rows.
   * @type {Map<string, Row>}
   */
  #fresh = new Map();

  /** Sends the event `change` for new rows, and the event `news` with each piece of news as its `detail`. */
  follow() {
    client
      .newSubscription(`#${me}`)
      .on("subscribed", () => this.#load().catch(report))
      .on("publication", ({ data }) => this.#hear(data))
      .subscribe();
  }

  get unread() {
    return [...this.rows.values()].reduce((sum, row) => sum + row.unread, 0);
  }

  /** @param {News} news */
  #hear(news) {
    if (news.conversation) {
      this.rows.set(news.channel, news.conversation);
      this.#fresh.set(news.channel, news.conversation);
      this.dispatchEvent(new Event("change"));
    } else {
      this.#load().catch(report); // the user has left, or the conversation is deleted
    }
    this.dispatchEvent(new CustomEvent("news", { detail: news }));
  }

  async #load() {
    const [rows, fresh] = [new Map(), new Map()];
    this.#fresh = fresh;
    /** @type {unknown} */
    let after;
    do {
      const page = await call("conversations", { limit: 200, after });
      if (this.#fresh !== fresh) return;
      for (const row of page.conversations) rows.set(row.channel, row);
      after = page.next_after;
    } while (after);
    this.rows = new Map([...rows, ...fresh]);
    this.isLoaded = true;
    this.dispatchEvent(new Event("change"));
  }
}

export const list = new List();
