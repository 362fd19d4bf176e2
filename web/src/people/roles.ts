import type { Member, Role } from "../api/types";
import { featureTexts } from "../i18n/features";

const texts = () => featureTexts().people.roles;

export function roleName(role: Role): string {
  return texts()[role];
}

/** Returns each role with its label, for a dropdown. */
export function roleOptions(): [Role, string][] {
  return (["editor", "viewer", "owner"] as const).map((role) => [role, roleName(role)]);
}

/** Returns a member's role, and says so if the account is disabled. */
export function memberRole({ role, disabled }: Member): string {
  return disabled ? featureTexts().people.members.disabled(roleName(role)) : roleName(role);
}
