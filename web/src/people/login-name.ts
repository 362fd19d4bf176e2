// Suggests a login name for a new account.

const MAX_LOGIN_CHARS = 32;

/** Returns `oma.erna` for `Oma Erna`. Accents are removed, because many keyboards lack them. */
export function suggestLogin(name: string): string {
  const plain = name
    .toLowerCase()
    .normalize("NFD")
    .replace(/(?<=[a-z])\p{M}+|['’]/gu, "")
    .normalize();
  const words = plain.replaceAll("ß", "ss").match(/[\p{Alphabetic}\p{N}-]+/gu) ?? [];
  return words.join(".").slice(0, MAX_LOGIN_CHARS);
}
