// Stands in for your application's session, and keeps the user's drafts. Each tab has its own user, so that two people
// can chat side by side. The address `?user=ada` signs Ada in.

/** A browser can forbid its storages, or have them full. The session then ends with the page. */
function tolerant<Result>(use: () => Result): Result | undefined {
  try {
    return use();
  } catch (cause) {
    console.warn("The browser's storage does not work:", cause);
  }
}

const keyOf = (user: string, name: string) => `example:${JSON.stringify(user)}:${name}`;

function signIn() {
  const asked = new URLSearchParams(location.search).get("user");
  const user = asked ?? tolerant(() => sessionStorage.getItem("user")) ?? "";
  // All tabs of a user share this id. So a sign-out also holds for a tab that was closed, and is opened again.
  const id = tolerant(() => localStorage.getItem(keyOf(user, "session"))) ?? (asked ? `${Math.random()}` : undefined);
  if (!id) {
    tolerant(() => sessionStorage.removeItem("user"));
    return undefined;
  }
  tolerant(() => sessionStorage.setItem("user", user));
  tolerant(() => localStorage.setItem(keyOf(user, "session"), id));
  return { user, id };
}

let session = signIn();

export const me = session?.user ?? "";

/** Takes the user's name out of the address, and also the chat if Back has led to an earlier session's. */
function cleanAddress() {
  const isEarlier = history.state && history.state !== session?.id;
  history.replaceState(session?.id ?? null, "", location.pathname + (isEarlier ? "" : location.hash));
}

cleanAddress();
addEventListener("popstate", cleanAddress);
addEventListener("pageshow", ({ persisted }) => persisted && location.reload());

const drafts = new Map<string, string>();

/** Forgets the user and their drafts. */
export function endSession() {
  tolerant(() => {
    for (const key of Object.keys(localStorage)) if (key.startsWith(keyOf(me, ""))) localStorage.removeItem(key);
  });
  tolerant(() => sessionStorage.removeItem("user"));
  drafts.clear();
  session = undefined;
  cleanAddress();
}

export const draftOf = (channel: string) =>
  tolerant(() => localStorage.getItem(keyOf(me, `draft:${channel}`)) ?? "") ?? drafts.get(channel) ?? "";

export function keepDraft(channel: string, text: string) {
  const key = keyOf(me, `draft:${channel}`);
  drafts.set(channel, text);
  tolerant(() => (text ? localStorage.setItem(key, text) : localStorage.removeItem(key)));
}

/** Calls `listener` when another tab changes the draft. Returns the function that stops that. */
export function onDraft(channel: string, listener: (text: string) => void) {
  const hear = ({ key, newValue }: StorageEvent) => key === keyOf(me, `draft:${channel}`) && listener(newValue ?? "");
  addEventListener("storage", hear);
  return () => removeEventListener("storage", hear);
}
