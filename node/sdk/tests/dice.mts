/** Seeded choices for the property tests. */

export class Dice {
  #state: number;

  constructor(seed: number) {
    this.#state = Math.imul(seed, 0x9e3779b9) | 1;
  }

  /** Xorshift. */
  below(limit: number): number {
    this.#state ^= this.#state << 13;
    this.#state ^= this.#state >>> 17;
    this.#state ^= this.#state << 5;
    return (this.#state >>> 8) % limit;
  }

  pick<Item>(items: readonly Item[]): Item {
    return items[this.below(Math.max(items.length, 1))] as Item;
  }

  /** Runs one of the actions, by their weights. */
  run(actions: [number, () => unknown][]): unknown {
    let roll = this.below(actions.reduce((sum, [weight]) => sum + weight, 0));
    for (const [weight, action] of actions) {
      roll -= weight;
      if (roll < 0) return action();
    }
  }
}
