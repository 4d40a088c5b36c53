/** Validates data with a Standard Schema (standardschema.dev), such as a Zod, Valibot or ArkType schema. */

import { InvalidData } from "../forms/errors.js";
import { retryableDataErrors } from "../forms/finality.js";

interface Issue {
  readonly message: string;
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

type Verdict<Output> = { readonly value: Output; readonly issues?: undefined } | { readonly issues: readonly Issue[] };

/** The part of a Standard Schema that a task uses. */
export interface Schema<Input = unknown, Output = Input> {
  readonly "~standard": {
    readonly validate: (value: unknown) => Verdict<Output> | Promise<Verdict<Output>>;
    readonly types?: { readonly input: Input; readonly output: Output } | undefined;
  };
}

/** The maximum number of a schema's issues that an error lists. */
const MAX_ISSUES = 10;

function textOf({ path = [], message }: Issue): string {
  const keys = Array.from(path, (part) => String(typeof part === "object" ? part.key : part));
  return `${["data", ...keys].join(".")}: ${message}`;
}

/** @internal */
export function checkSchema(schema: Schema | undefined): void {
  if (schema !== undefined && typeof schema?.["~standard"]?.validate !== "function")
    throw new TypeError("a schema is a Standard Schema, such as one of Zod, Valibot or ArkType");
}

/**
 * @internal Validates `data`, and passes the schema's output to `then`. Throws `InvalidData` if the data is
 * invalid. Creates a promise only if the schema is asynchronous.
 */
export function validate<T>(
  schema: Schema,
  owner: string,
  data: unknown,
  then: (value: unknown) => T,
  isStored = false,
): T | Promise<T> {
  const judge = (verdict: Verdict<unknown>) => {
    if (!verdict.issues) return then(verdict.value);
    const issues = Array.from(verdict.issues, textOf).slice(0, MAX_ISSUES).join("; ");
    const error = new InvalidData(`the data, as JSON carries it, does not fit ${owner}: ${issues}`);
    if (isStored) retryableDataErrors.add(error);
    throw error;
  };
  const verdict = schema["~standard"].validate(data);
  return "then" in verdict ? verdict.then(judge) : judge(verdict);
}
