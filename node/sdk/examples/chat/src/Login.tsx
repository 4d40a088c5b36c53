import { Dialog, Field } from "./dialogs";

export function Login() {
  function signIn(user: string) {
    location.replace(`?${new URLSearchParams({ user })}${location.hash}`);
  }
  return (
    <Dialog label="Sign in">
      <h2>Who are you?</h2>
      <Field label="Your name" button="Sign in" maxLength={30} autoCapitalize="none" onSubmit={signIn} />
    </Dialog>
  );
}
