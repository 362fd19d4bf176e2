// Asks the browser to make and to use passkeys. Source: W3C Web Authentication Level 3.

import { call } from "../api/call";
import type { Schemas } from "../api/types";
import { words } from "../words";
import { me } from "./session";

/** Ed25519, ES256 and RS256, by their numbers in COSE. */
const algorithms = [-8, -7, -257];

const texts = words({
  en: {
    none: "No passkey was used.",
    twice: "This device has a passkey for you already.",
  },
  de: {
    none: "Es wurde kein Passkey benutzt.",
    twice: "Dieses Gerät hat schon einen Passkey für dich.",
  },
});

export async function addPasskey(name: string) {
  const options = await call<Schemas["PasskeyOptions"]>("POST", "/api/auth/passkey-options");
  const { user } = me()!;
  const publicKey: PublicKeyCredentialCreationOptions = {
    challenge: bytesOf(options.challenge),
    rp: { name: "Larder" },
    user: { id: bytesOf(options.user_handle), name: user, displayName: user },
    pubKeyCredParams: algorithms.map((alg) => ({ type: "public-key", alg })),
    authenticatorSelection: { residentKey: "required", userVerification: "required" },
    excludeCredentials: options.credentials.map((id) => ({ type: "public-key", id: bytesOf(id) })),
  };
  const { id, response } = await ask(() => navigator.credentials.create({ publicKey }));
  const attestation = textOf((response as AuthenticatorAttestationResponse).attestationObject);
  const body = { name, credential: id, client_data: textOf(response.clientDataJSON), attestation };
  await call("POST", "/api/auth/passkeys", { body });
}

/** Lets the user choose a passkey, and returns its signature: a log-in, or a code beside the password. */
export async function signWithPasskey(): Promise<string> {
  const { challenge } = await call<Schemas["PasskeyChallenge"]>("POST", "/api/auth/challenge");
  const publicKey = { challenge: bytesOf(challenge), userVerification: "required" } as const;
  const { id, response } = await ask(() => navigator.credentials.get({ publicKey }));
  const { clientDataJSON, authenticatorData, signature } = response as AuthenticatorAssertionResponse;
  return [id, ...[clientDataJSON, authenticatorData, signature].map(textOf)].join(".");
}

/** Browsers do not say whether the user has cancelled, or has no passkey. */
async function ask(request: () => Promise<Credential | null>): Promise<PublicKeyCredential> {
  try {
    return (await request()) as PublicKeyCredential;
  } catch (error) {
    throw new Error((error as Error).name === "InvalidStateError" ? texts().twice : texts().none);
  }
}

function bytesOf(text: string): Uint8Array<ArrayBuffer> {
  const letters = atob(text.replaceAll("-", "+").replaceAll("_", "/"));
  return Uint8Array.from(letters, (letter) => letter.charCodeAt(0));
}

function textOf(bytes: ArrayBuffer): string {
  const text = btoa(String.fromCharCode(...new Uint8Array(bytes)));
  return text.replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
}
