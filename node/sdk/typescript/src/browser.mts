/** A chat for pages, on the SDK `centrifuge`. It also runs in React Native and in Node. */

export { connect } from "./browser/chat.mjs";
export { conversation, otherOf } from "./browser/conversation.mjs";
export { ChatError, type Problem, type ProblemCode } from "./browser/errors.mjs";
export { textOf } from "./browser/json.mjs";
export { hasRead } from "./browser/people.mjs";
export type * from "./browser/types.mjs";
