// Sensitive account changes must include the current password, so that an unattended browser is not enough.

import { Show } from "solid-js";
import { api } from "../api/client";
import { Field, PasswordField } from "../components/field";
import { featureTexts } from "../i18n/features";
import { signWithPasskey, supportsPasskeys } from "./passkeys";
import { me } from "./session";

const texts = () => featureTexts().session.reauthentication;

export function CredentialFields() {
  const canSign = () => supportsPasskeys() && me()!.passkeys > 0;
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
        {canSign() && <small class="muted">{texts().or}</small>}
      </Show>
    </>
  );
}

/**
 * Returns request options that add the values of `CredentialFields` to `body`. If a second factor is required
 * and no code was entered, prompts for a passkey.
 */
export async function withCredentials<Body extends object>(field: (name: string) => string, body: Body) {
  const needsCode = me()!.totp || me()!.needs_passkey;
  const code = needsCode ? field("code") || (await signWithPasskey()) : undefined;
  const credentials = { current_password: field("proof"), current_code: code };
  // Renew an expired session first, so that a 401 can only mean wrong credentials.
  await api.get("/api/me");
  return { body: { ...body, ...credentials }, skipLoginPrompt: true };
}
