/** The name of a conversation. This module needs nothing of Node, so a page can bundle it as `wiber/conversation`. */

export { checkPerson, conversation, otherOf, peopleOf } from "./forms/conversation.js";
