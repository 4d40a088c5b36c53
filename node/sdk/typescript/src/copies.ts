/** Makes the copies of the library in one process act as one. Bundlers, monorepos and reloads make such copies. */

/** Returns the one value of this name in the process. A value whose shape changes needs a new name. */
export function shared<T>(name: string, initial: T): T {
  const key = Symbol.for(`wiber.${name}`);
  if (!(key in globalThis)) Object.defineProperty(globalThis, key, { value: initial, configurable: true });
  return Reflect.get(globalThis, key);
}

/** Lets `instanceof` accept the instances of each copy's classes, and gives the classes names that survive minifying. */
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
