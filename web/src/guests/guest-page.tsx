// The entry point of the pages for people without an account: share links and invitations.

import { isGuest } from "../router";
import { InvitationPage } from "./invitation-page";
import { LinkPage } from "./link-page";
import "./guests.css";

export default function GuestPage() {
  return <>{isGuest() ? <LinkPage /> : <InvitationPage />}</>;
}
