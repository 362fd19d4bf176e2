// Creates passkeys and signs challenges with them. Source: W3C Web Authentication Level 3.

import { api } from "../api/client";
import { coreTexts } from "../i18n";
import { me } from "./session";

/** Ed25519, ES256 and RS256, as COSE algorithm identifiers. */
const ALGORITHMS = [-8, -7, -257];

const texts = () => coreTexts().session.passkeys;

/** WebAuthn needs a secure context, and a host name rather than an IP address. */
export function supportsPasskeys(): boolean {
  return "PublicKeyCredential" in window && !/^\[|^[\d.]+$/.test(location.hostname);
}

export async function addPasskey(name: string) {
  const options = await api.post("/api/auth/passkey-options");
  const { user } = me()!;
  const publicKey: PublicKeyCredentialCreationOptions = {
    challenge: fromBase64Url(options.challenge),
    rp: { name: "Larder" },
    user: { id: fromBase64Url(options.user_handle), name: user, displayName: user },
    pubKeyCredParams: ALGORITHMS.map((alg) => ({ type: "public-key", alg })),
    authenticatorSelection: { residentKey: "required", userVerification: "required" },
    excludeCredentials: options.credentials.map((id) => ({ type: "public-key", id: fromBase64Url(id) })),
  };
  const { id, response } = await requestCredential(() => navigator.credentials.create({ publicKey }));
  const attestation = toBase64Url((response as AuthenticatorAttestationResponse).attestationObject);
  const body = { name, credential: id, client_data: toBase64Url(response.clientDataJSON), attestation };
  await api.post("/api/auth/passkeys", { body });
}

/** Lets the user choose a passkey, and returns a signature that serves as a login or as a second factor. */
export async function signWithPasskey(): Promise<string> {
  const { challenge } = await api.post("/api/auth/challenge");
  const publicKey = { challenge: fromBase64Url(challenge), userVerification: "required" } as const;
  const { id, response } = await requestCredential(() => navigator.credentials.get({ publicKey }));
  const { clientDataJSON, authenticatorData, signature } = response as AuthenticatorAssertionResponse;
  return [id, ...[clientDataJSON, authenticatorData, signature].map(toBase64Url)].join(".");
}

/** Browsers do not reveal whether the user canceled or has no passkey. */
async function requestCredential(request: () => Promise<Credential | null>): Promise<PublicKeyCredential> {
  try {
    return (await request()) as PublicKeyCredential;
  } catch (error) {
    throw new Error((error as Error).name === "InvalidStateError" ? texts().twice : texts().none);
  }
}

function fromBase64Url(text: string): Uint8Array<ArrayBuffer> {
  const binary = atob(text.replaceAll("-", "+").replaceAll("_", "/"));
  return Uint8Array.from(binary, (char) => char.charCodeAt(0));
}

function toBase64Url(bytes: ArrayBuffer): string {
  const text = btoa(String.fromCharCode(...new Uint8Array(bytes)));
  return text.replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
}
