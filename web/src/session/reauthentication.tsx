// Changes of the account need the password in their request: an open browser is not enough for them.

import { Show } from "solid-js";
import { call } from "../api/call";
import { Field, PasswordField } from "../parts/field";
import { words } from "../words";
import { signWithPasskey } from "./passkeys";
import { hasPasskeys, me } from "./session";

const texts = words({
  en: {
    password: "Your present password",
    code: "Code of your authenticator app",
    or: "Leave it empty to use a passkey.",
  },
  de: {
    password: "Dein jetziges Passwort",
    code: "Code deiner Authenticator-App",
    or: "Lass es leer, um einen Passkey zu benutzen.",
  },
});

export function ProofFields() {
  const canSign = () => hasPasskeys && me()!.passkeys > 0;
  return (
    <>
      <PasswordField label={texts().password} name="proof" autocomplete="current-password" />
      <Show when={me()?.totp}>
        <Field
          label={texts().code}
          name="code"
          autocomplete="one-time-code"
          inputmode="numeric"
          required={!canSign()}
        />
        {canSign() && <small class="dim">{texts().or}</small>}
      </Show>
    </>
  );
}

/** Calls the server with what was entered in these fields. A passkey replaces a code that is missing. */
export async function callWithProof<Answer>(
  method: string,
  path: string,
  field: (name: string) => string,
  more: object = {},
): Promise<Answer> {
  const needsCode = me()!.totp || me()!.needs_passkey;
  const code = needsCode ? field("code") || (await signWithPasskey()) : undefined;
  const body = { ...more, current_password: field("proof"), current_code: code };
  // A refusal must mean a wrong password, so a session that has ended is renewed first.
  await call("GET", "/api/me");
  return call<Answer>(method, path, { body, isLogIn: true });
}
