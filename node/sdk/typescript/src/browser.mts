/** A chat for pages, on the SDK `centrifuge`. It also runs in Node. */

export { connect } from "./browser/chat.mjs";
export { ChatError, type Problem, type ProblemCode } from "./browser/errors.mjs";
export { textOf } from "./browser/json.mjs";
export type * from "./browser/types.mjs";
export { conversation, otherOf } from "./forms/conversation.js";
