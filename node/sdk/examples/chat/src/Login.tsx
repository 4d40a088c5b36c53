import { Dialog, Field } from "./parts";

export function Login() {
  function signIn(user: string) {
    location.search = `${new URLSearchParams({ user })}`;
  }
  return (
    <Dialog label="Sign in">
      <h2>Who are you?</h2>
      <Field label="Your name" button="Sign in" maxLength={30} autoCapitalize="none" onSubmit={signIn} />
    </Dialog>
  );
}
