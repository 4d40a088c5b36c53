/**
 * Shares state and classes among all copies of the library in one process. Bundlers, monorepos and hot reloads can
 * each load more than one copy.
 */

/**
 * Returns the process-wide value called `name`, and sets it to `initial` on first use. If you change a value's
 * shape, give it a new name, because other library versions share the old value.
 */
export function shared<T>(name: string, initial: T): T {
  const key = Symbol.for(`wiber.${name}`);
  if (!(key in globalThis)) Object.defineProperty(globalThis, key, { value: initial, configurable: true });
  return Reflect.get(globalThis, key);
}

/**
 * Makes `instanceof` accept instances created by any copy of the library. Also sets each class's `name`, so that
 * the name survives minification.
 */
export function shareClasses(classes: Record<string, { prototype: object }>): void {
  for (const [name, type] of Object.entries(classes)) {
    const mark = Symbol.for(`wiber.class.${name}`);
    Object.defineProperty(type.prototype, mark, { value: true });
    Object.defineProperty(type, "name", { value: name });
    Object.defineProperty(type, Symbol.hasInstance, {
      value(this: object, value: unknown) {
        // A program's own subclass inherits this method, and must get the normal `instanceof`.
        if (this !== type) return Function.prototype[Symbol.hasInstance].call(this, value);
        return typeof value === "object" && value !== null && mark in value;
      },
    });
  }
}
