import type { Role } from "../api/types";
import { words } from "../words";

const texts = words({
  en: { owner: "Owner", editor: "Can edit", viewer: "Can view" },
  de: { owner: "Besitzer", editor: "Kann bearbeiten", viewer: "Kann ansehen" },
});

export function roleName(role: Role): string {
  return texts()[role];
}

/** The roles with their names, to choose from. */
export function roles(): [Role, string][] {
  return (["editor", "viewer", "owner"] as const).map((role) => [role, roleName(role)]);
}
