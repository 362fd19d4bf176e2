// Suggests a login name for a new account.

const MAX_LOGIN_CHARS = 32;

/**
 * Returns `oma.erna` for `Oma Erna`. Login names are ASCII, so accents are removed, and a name with other
 * letters gets no suggestion.
 */
export function suggestLogin(name: string): string {
  const plain = name
    .toLowerCase()
    .normalize("NFD")
    .replace(/(?<=[a-z])\p{M}+|['’]/gu, "")
    .normalize();
  const words = plain.replaceAll("ß", "ss").match(/[\p{Alphabetic}\p{N}-]+/gu) ?? [];
  const login = words.join(".").slice(0, MAX_LOGIN_CHARS);
  return /[^a-z0-9.-]/.test(login) ? "" : login;
}
