/**
 * Lets an error name a type of the jobs layer without importing that layer. The module that defines the type adds
 * it to `JobTypes` by declaration merging.
 */

export interface JobTypes {
  [name: string]: unknown;
}
